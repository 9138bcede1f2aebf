//! Commands that plan a cluster and write its configuration files and certificates.

pub(crate) mod description;
pub(crate) mod generate;
pub(crate) mod plan;
pub(crate) mod tls;
