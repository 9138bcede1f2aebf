//! Logs, metrics, and traces and accounts of requests.

pub mod accounts;
pub mod ledger;
pub mod logs;
pub mod metrics;
pub mod traces;
