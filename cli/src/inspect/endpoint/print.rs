//! Prints the status, the hash and the health of endpoints. These lists are no messages, so they have no protobuf.

use std::time::Duration;

use kvd_client::proto::etcdserverpb::{HashKvResponse, StatusResponse};
use serde_json::{Value, json};

use crate::output::fields::Fields;
use crate::output::json::{self, Object, array, string};
use crate::output::own_json::{self, id, with_header};
use crate::output::terminal::inline;
use crate::output::{Columns, Format, Printer, REFUSED, line, size};

/// The status of the member at an endpoint.
pub(super) struct EndpointStatus {
    pub(super) endpoint: String,
    pub(super) status: StatusResponse,
    /// The member's topology, if it is a kvd with `--topology`.
    pub(super) topology: Option<String>,
}

/// The hash of the member at an endpoint.
pub(super) struct EndpointHash {
    pub(super) endpoint: String,
    pub(super) hash: HashKvResponse,
}

/// Whether the member at an endpoint can be used.
pub(super) struct EndpointHealth {
    pub(super) endpoint: String,
    /// Why the member is unhealthy.
    pub(super) error: Option<String>,
    pub(super) took: Duration,
}

pub(super) fn statuses(printer: Printer, list: &[EndpointStatus]) -> Vec<u8> {
    let object = |at: &EndpointStatus| {
        let object = Object::new().raw("Endpoint", string(&at.endpoint));
        object
            .raw("Status", status_json(&at.status))
            .object("Topology", at.topology.as_ref().map(string))
    };
    match printer.format {
        Format::Simple => status_columns(list).simple(),
        Format::Table => status_columns(list).table(),
        Format::Fields => Fields::new(printer).each(list, status_fields).end(),
        Format::Json => endpoints(printer, list.iter().map(object)),
        Format::Own => own_json::line(&list.iter().map(own_status).collect()).into_bytes(),
        Format::Protobuf => REFUSED,
    }
}

/// etcdctl prints the fields of its own release. kvctl prints those of the server's release: 3.6 added the storage
/// version, the quota and the downgrade.
fn status_columns(list: &[EndpointStatus]) -> Columns {
    let later = list.iter().any(|at| is_since_3_6(&at.status));
    let mut titles = vec!["endpoint", "ID", "version"];
    if later {
        titles.extend(["storage version", "db size", "in use", "percentage not in use", "quota"]);
    } else {
        titles.push("db size");
    }
    titles.extend(["is leader", "is learner", "raft term", "raft index", "raft applied index"]);
    titles.push("errors");
    if later {
        titles.extend(["downgrade target version", "downgrade enabled"]);
    }
    let mut rows: Vec<_> = list.iter().map(|at| status_row(at, later)).collect();
    if list.iter().any(|at| at.topology.is_some()) {
        titles.push("topology");
        for (row, at) in rows.iter_mut().zip(list) {
            row.push(at.topology.clone().unwrap_or_default());
        }
    }
    Columns { titles, rows }
}

fn status_row(at: &EndpointStatus, later: bool) -> Vec<String> {
    let EndpointStatus { endpoint, status, .. } = at;
    let member = status.header.unwrap_or_default().member_id;
    let mut row = vec![endpoint.clone(), format!("{member:x}"), status.version.clone()];
    if later {
        row.push(status.storage_version.clone());
    }
    row.push(size(status.db_size));
    if later {
        row.push(size(status.db_size_in_use));
        let in_use = status.db_size_in_use.saturating_mul(100).checked_div(status.db_size);
        row.push(format!("{}%", 100 - in_use.unwrap_or(100)));
        row.push(size(status.db_size_quota));
    }
    row.push((status.leader == member).to_string());
    row.push(status.is_learner.to_string());
    row.push(status.raft_term.to_string());
    row.push(status.raft_index.to_string());
    row.push(status.raft_applied_index.to_string());
    row.push(status.errors.join(", "));
    if later {
        let downgrade = status.downgrade_info.clone().unwrap_or_default();
        row.push(downgrade.target_version);
        row.push(downgrade.enabled.to_string());
    }
    row
}

fn status_fields<'a>(out: &'a mut Fields, at: &EndpointStatus) -> &'a mut Fields {
    let status = &at.status;
    let later = is_since_3_6(status);
    out.header(status.header);
    out.text("Version", &status.version);
    if later {
        out.text("StorageVersion", &status.storage_version);
    }
    out.field("DBSize", status.db_size);
    if later {
        out.field("DBSizeInUse", status.db_size_in_use);
        out.field("DBSizeQuota", status.db_size_quota);
    }
    out.field("Leader", status.leader);
    out.field("IsLearner", status.is_learner);
    out.field("RaftIndex", status.raft_index);
    out.field("RaftTerm", status.raft_term);
    out.field("RaftAppliedIndex", status.raft_applied_index);
    out.field("Errors", format!("[{}]", inline(status.errors.join(" "))));
    out.text("Endpoint", &at.endpoint);
    if later {
        let downgrade = status.downgrade_info.clone().unwrap_or_default();
        out.text("DowngradeTargetVersion", downgrade.target_version);
        out.field("DowngradeEnabled", downgrade.enabled);
    }
    if let Some(topology) = &at.topology {
        out.text("Topology", topology);
    }
    out.end_item()
}

fn status_json(status: &StatusResponse) -> Object {
    let downgrade = status.downgrade_info.as_ref().map(|downgrade| {
        Object::new()
            .flag("enabled", downgrade.enabled)
            .text("targetVersion", &downgrade.target_version)
    });
    Object::response(status.header)
        .text("version", &status.version)
        .int("dbSize", status.db_size)
        .int("leader", status.leader)
        .int("raftIndex", status.raft_index)
        .int("raftTerm", status.raft_term)
        .int("raftAppliedIndex", status.raft_applied_index)
        .list("errors", status.errors.iter().map(string))
        .int("dbSizeInUse", status.db_size_in_use)
        .flag("isLearner", status.is_learner)
        .text("storageVersion", &status.storage_version)
        .int("dbSizeQuota", status.db_size_quota)
        .object("downgradeInfo", downgrade)
}

fn own_status(EndpointStatus { endpoint, status, topology }: &EndpointStatus) -> Value {
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    let fields = json!({
        "endpoint": endpoint,
        "version": status.version,
        "storage_version": status.storage_version,
        "db_size": status.db_size,
        "db_size_in_use": status.db_size_in_use,
        // Operators set it to the greatest number for "no limit".
        "db_size_quota": status.db_size_quota.to_string(),
        "leader": id(status.leader),
        "is_learner": status.is_learner,
        "raft_term": status.raft_term,
        "raft_index": status.raft_index,
        "raft_applied_index": status.raft_applied_index,
        "errors": status.errors,
        "downgrade_enabled": downgrade.enabled,
        "downgrade_target_version": downgrade.target_version,
        "topology": topology,
    });
    with_header(status.header, fields)
}

/// Whether the status contains the fields that 3.6 added.
fn is_since_3_6(status: &StatusResponse) -> bool {
    !status.storage_version.is_empty() || status.db_size_quota != 0
}

pub(super) fn hashes(printer: Printer, list: &[EndpointHash]) -> Vec<u8> {
    let object = |EndpointHash { endpoint, hash }: &EndpointHash| {
        let hash = Object::response(hash.header)
            .int("hash", hash.hash)
            .int("compact_revision", hash.compact_revision)
            .int("hash_revision", hash.hash_revision);
        Object::new().raw("Endpoint", string(endpoint)).raw("HashKV", hash)
    };
    match printer.format {
        Format::Simple => hash_columns(printer, list).simple(),
        Format::Table => hash_columns(printer, list).table(),
        Format::Fields => Fields::new(printer).each(list, hash_fields).end(),
        Format::Json => endpoints(printer, list.iter().map(object)),
        Format::Own => own_json::line(&list.iter().map(own_hash).collect()).into_bytes(),
        Format::Protobuf => REFUSED,
    }
}

fn hash_columns(printer: Printer, list: &[EndpointHash]) -> Columns {
    let later = list.iter().any(|at| at.hash.hash_revision != 0) || printer.is_since_3_6;
    let row = |at: &EndpointHash| {
        let mut row = vec![at.endpoint.clone(), at.hash.hash.to_string()];
        if later {
            row.push(at.hash.hash_revision.to_string());
        }
        row
    };
    let mut titles = vec!["endpoint", "hash"];
    if later {
        titles.push("hash_revision");
    }
    Columns { titles, rows: list.iter().map(row).collect() }
}

fn hash_fields<'a>(out: &'a mut Fields, at: &EndpointHash) -> &'a mut Fields {
    out.header(at.hash.header);
    out.text("Endpoint", &at.endpoint);
    out.field("Hash", at.hash.hash);
    if at.hash.hash_revision != 0 {
        out.field("HashRevision", at.hash.hash_revision);
    }
    out.end_item()
}

fn own_hash(EndpointHash { endpoint, hash }: &EndpointHash) -> Value {
    let fields = json!({
        "endpoint": endpoint,
        "hash": hash.hash,
        "hash_revision": hash.hash_revision,
        "compact_revision": hash.compact_revision,
    });
    with_header(hash.header, fields)
}

/// A list of endpoints in JSON. Since 3.6, etcdctl prints an empty one in another way.
fn endpoints(printer: Printer, objects: impl ExactSizeIterator<Item = Object>) -> Vec<u8> {
    match objects.len() {
        0 if printer.is_since_3_6 => json::line("null"),
        _ => json::line(array(objects)),
    }
}

pub(super) fn healths(printer: Printer, list: &[EndpointHealth]) -> Vec<u8> {
    match printer.format {
        Format::Simple => {
            let text = |at: &EndpointHealth| {
                let endpoint = inline(&at.endpoint);
                format!(
                    "{endpoint} is healthy: successfully committed proposal: took = {}",
                    took(at)
                )
            };
            // Unhealthy endpoints are reported on stderr.
            list.iter().filter(|at| at.error.is_none()).map(text).flat_map(line).collect()
        }
        Format::Table => health_columns(list).table(),
        Format::Fields => Fields::new(printer).each(list, health_fields).end(),
        Format::Json | Format::Own => json::line(array(list.iter().map(health_json))),
        Format::Protobuf => REFUSED,
    }
}

fn health_columns(list: &[EndpointHealth]) -> Columns {
    let row = |at: &EndpointHealth| {
        let error = at.error.clone().unwrap_or_default();
        vec![at.endpoint.clone(), at.error.is_none().to_string(), took(at), error]
    };
    Columns {
        titles: vec!["endpoint", "health", "took", "error"],
        rows: list.iter().map(row).collect(),
    }
}

fn health_fields<'a>(out: &'a mut Fields, at: &EndpointHealth) -> &'a mut Fields {
    out.text("Endpoint", &at.endpoint);
    out.field("Health", at.error.is_none());
    out.field("Took", took(at));
    out.field("Error", inline(at.error.as_deref().unwrap_or_default()));
    out.end_item()
}

fn health_json(health: &EndpointHealth) -> Object {
    Object::new()
        .raw("endpoint", string(&health.endpoint))
        .raw("health", health.error.is_none())
        .raw("took", string(took(health)))
        .text("error", health.error.as_deref().unwrap_or_default())
}

fn took(health: &EndpointHealth) -> String {
    format!("{:?}", health.took)
}
