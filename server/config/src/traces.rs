//! The collector that traces are sent to, and the share of requests traced.

use super::ConfigError;
use super::args::Given;

/// Where and how traces are sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceConfig {
    /// `host:port` of the collector, which speaks OTLP over gRPC.
    pub address: String,
    /// Service name in traces.
    pub service_name: String,
    /// Name of this member in traces.
    pub instance_id: String,
    /// Number of requests traced per million, besides those that their callers trace.
    pub per_million: u32,
}

/// Reads the tracing flags; `None` if tracing is off.
pub(super) fn read(given: &Given, name: &str) -> Result<Option<TraceConfig>, ConfigError> {
    if !given.bool("enable-distributed-tracing") {
        return Ok(None);
    }
    let per_million = match given.number::<i64>("distributed-tracing-sampling-rate")? {
        ..0 => return Err(invalid("positive")),
        rate => u32::try_from(rate).ok().filter(|rate| *rate <= 1_000_000),
    };
    let per_million = per_million.ok_or_else(|| invalid("less than 1000000"))?;
    let instance_id = match given.text("distributed-tracing-instance-id") {
        "" => name,
        id => id,
    };
    Ok(Some(TraceConfig {
        address: given.text("distributed-tracing-address").to_owned(),
        service_name: given.text("distributed-tracing-service-name").to_owned(),
        instance_id: instance_id.to_owned(),
        per_million,
    }))
}

/// An error with etcd's text.
fn invalid(bound: &str) -> ConfigError {
    let reason = format!("tracing sampling rate must be {bound}");
    ConfigError::Invalid(format!("distributed tracing configuration is not valid: ({reason})"))
}
