//! What clients and operators see of healthy members: the API, flags, users, traces and the manual's commands.

mod audit;
mod auth;
mod calls;
mod excess;
mod flags;
mod habits;
mod manual;
mod screening;
mod subcommands;
mod tokens;
mod traces;
mod transcripts;
mod web;
mod wire;
