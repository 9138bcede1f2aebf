//! Compatibility with etcd's tools: their names, and the ways of Go programs with flags, errors and quotes.

pub(crate) mod abbreviations;
pub(crate) mod cobra;
pub(crate) mod name;
mod pflag;
pub(crate) mod quote;
pub(crate) mod switches;
pub(crate) mod values;
