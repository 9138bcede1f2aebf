//! What kvctl and the console both say about a cluster: the state of its members, the findings of `doctor`, and keys,
//! names and commands as text. It has no I/O and no clock; its callers ask the members.

pub mod address;
pub mod culprit;
pub mod doctor;
pub mod kubernetes;
pub mod metrics;
pub mod moment;
pub mod quota;
pub mod shell;
pub mod survey;
pub mod survivor;
pub mod text;
