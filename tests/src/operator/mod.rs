//! An operator: takes right and wrong steps on a cluster, drawn from a seed, while clients work.
//!
//! A step may be refused with a reason. It must never cause a lost or doubled write, two clusters, or a failure without
//! a message.
//!
//! - [`plan`]: draws the next step.
//! - [`run`]: a cluster, its clients, and its steps.
//! - [`site`]: the cluster as the operator knows it.
//! - [`load`]: clients that write, hold leases, wait for a lock, and follow each member's log.
//! - [`history`]: their requests and answers, judged by kvd-check.
//! - [`pulse`]: the longest time without an acknowledged write.
//! - [`report`]: all steps of many runs as a table.

mod asker;
mod clients;
mod flags;
pub mod history;
mod judge;
pub mod load;
mod numbering;
pub mod plan;
pub mod pulse;
pub mod report;
pub mod run;
pub mod site;
mod steps;
mod tool;

pub use kvd_chaos::convert;
