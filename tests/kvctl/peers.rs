//! kvctl against a real etcd, beside etcd's tools, and in other programs: tmux, zsh, fish and jq.

mod beside_peers;
mod completion;
#[expect(dead_code, reason = "the silent port needs no server")]
mod diagnosis;
mod examples;
mod flags;
mod golden;
mod held;
mod holder;
mod mirror;
mod mistakes;
mod office;
mod reads;
mod storage_version;
mod streams;
mod support;
mod terminal;
mod writes;
