//! Reads a member's metrics, and waits for them.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use anyhow::Context as _;
use kvd_kit::cluster::Cluster;
use kvd_kit::wait;

use crate::fault::caller::Caller;

/// A value from a member's metrics; `None` if the member does not answer.
pub fn metric(endpoint: &str, name: &str) -> anyhow::Result<Option<u64>> {
    let address = endpoint.trim_start_matches("http://");
    let Ok(mut stream) = TcpStream::connect(address) else { return Ok(None) };
    stream.write_all(b"GET /metrics HTTP/1.1\r\nhost: m\r\nconnection: close\r\n\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let start = format!("{name} ");
    let value = text.lines().find_map(|line| line.strip_prefix(&start));
    Ok(Some(value.with_context(|| format!("no {name}"))?.trim().parse()?))
}

/// Bytes of snapshots sent by all members that answer.
pub fn sent_bytes(cluster: &Cluster) -> anyhow::Result<u64> {
    let mut sum = 0;
    for endpoint in cluster.endpoints() {
        sum += metric(&endpoint, "kvd_snapshot_sent_bytes_total")?.unwrap_or(0);
    }
    Ok(sum)
}

/// Writes until a member with a short log has purged every entry that it has now. A checkpoint does not prove that: a
/// leader purges nothing that it still tries to send, even to a dead member.
pub fn forget_log(endpoint: &str) -> anyhow::Result<()> {
    write_until(endpoint, "kvd_purged_index")?;
    // A checkpoint waits until the log is durable, and with it the purge.
    write_until(endpoint, "kvd_checkpoint_index")
}

/// Writes until a member's metric of an index has passed everything that was written before.
pub fn write_until(endpoint: &str, index: &str) -> anyhow::Result<()> {
    let caller = Caller::new(&[endpoint.to_owned()])?;
    caller.put("later", "a little")?;
    let applied = metric(endpoint, "etcd_server_proposals_applied_total")?.context("no answer")?;
    wait::until(&format!("{index} reaches {applied}"), || {
        for _ in 0..10 {
            caller.put("later", "a little")?;
        }
        Ok(metric(endpoint, index)? >= Some(applied))
    })
}
