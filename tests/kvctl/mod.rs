//! kvctl against the kvd of this workspace. The modules `held`, `mirror`, `mistakes`, `reads` and `writes` are shared
//! with `peers.rs`, which runs them against etcd.

mod answers;
mod command_line;
mod completion;
mod control_plane;
mod diagnosis;
mod examples;
mod generated;
mod golden;
mod guarded;
mod held;
mod holder;
mod insight;
mod mirror;
mod mistakes;
mod moments;
mod office;
mod pinned;
mod reads;
mod recover;
mod serverless;
mod streams;
mod support;
mod text;
mod writes;
