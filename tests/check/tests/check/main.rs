//! Tests of the checkers: they accept correct histories, and report planted violations.

mod common;
mod generated;
mod planted;
mod search;
