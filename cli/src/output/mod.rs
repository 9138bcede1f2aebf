//! Prints the results of commands in etcdctl's five formats and in kvctl's own JSON. Needs only the messages, not the
//! connection that they came from.

mod auth;
mod backups;
mod fields;
mod json;
mod kubernetes;
mod lag;
pub(crate) mod own_json;
pub(crate) mod progress;
pub(crate) mod question;
pub(crate) mod shell;
mod shown;
mod simple;
mod table;
pub(crate) mod terminal;

use std::io::{self, Write};
use std::ops::ControlFlow;
use std::time::Duration;

use kvd_backup::{Span, Verified};
use kvd_client::proto::etcdserverpb::{
    AlarmResponse, DeleteRangeResponse, DowngradeResponse, HashKvResponse, LeaseGrantResponse,
    LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseRevokeResponse, LeaseTimeToLiveResponse,
    Member, MemberAddResponse, MemberListResponse, MoveLeaderResponse, PutResponse, RangeResponse,
    ResponseHeader, StatusResponse, TxnResponse, WatchResponse,
};
use kvd_client::proto::members::ProgressReply;
use kvd_core::view::KvHash;
use kvd_etcd_files::Checked;
use prost::Message;

pub(crate) use self::auth::AuthReply;
use self::progress::aside;
pub(crate) use self::shown::Shown;
use crate::compat::name;
use crate::failure::Failure;
use crate::global::{Format, Global};

/// The formats of commands for keys, leases and so on.
pub(crate) const MESSAGE_FORMATS: [Format; 4] =
    [Format::Simple, Format::Fields, Format::Json, Format::Protobuf];
/// The formats of cluster changes.
pub(crate) const CHANGE_FORMATS: [Format; 3] = [Format::Simple, Format::Json, Format::Protobuf];
/// The formats of lists of endpoints.
pub(crate) const LIST_FORMATS: [Format; 4] =
    [Format::Simple, Format::Fields, Format::Json, Format::Table];
/// The formats of results that etcdctl does not have.
pub(crate) const OWN_FORMATS: [Format; 3] = [Format::Simple, Format::Json, Format::Table];
/// The formats of lists that are one message.
pub(crate) const ALL_FORMATS: [Format; 5] =
    [Format::Simple, Format::Fields, Format::Json, Format::Protobuf, Format::Table];

/// The result of a command.
pub(crate) struct Outcome {
    pub(crate) stdout: Vec<u8>,
    /// Lines for stderr.
    pub(crate) stderr: Vec<String>,
    /// The exit code.
    pub(crate) code: u8,
}

impl Outcome {
    pub(crate) fn printed(stdout: impl Into<Vec<u8>>) -> Self {
        Self { stdout: stdout.into(), stderr: Vec::new(), code: 0 }
    }

    pub(crate) fn failed(stdout: Vec<u8>, failure: Failure) -> Self {
        let text = format!("Error: {}", failure.text);
        let lines = failure.detail.iter().chain([&text]).flat_map(|text| text.split('\n'));
        Self { stdout, stderr: lines.map(str::to_owned).collect(), code: failure.code }
    }
}

/// A result to print.
pub(crate) enum Reply {
    Get {
        response: RangeResponse,
        values_only: bool,
    },
    Put(PutResponse),
    Delete(DeleteRangeResponse),
    Txn(TxnResponse),
    LeaseGrant(LeaseGrantResponse),
    LeaseRevoke {
        id: i64,
        response: LeaseRevokeResponse,
    },
    LeaseTimeToLive {
        response: LeaseTimeToLiveResponse,
        with_keys: bool,
    },
    LeaseList(LeaseLeasesResponse),
    LeaseKeepAlive(LeaseKeepAliveResponse),
    Watch(WatchResponse),
    Members(MemberListResponse),
    /// With the name and the peer URLs from the command line.
    MemberAdd {
        response: MemberAddResponse,
        name: String,
        peer_urls: String,
    },
    /// The responses to these changes have the same fields as a list of members.
    MemberChange {
        id: u64,
        change: &'static str,
        members: MemberListResponse,
    },
    Leader {
        from: u64,
        to: u64,
        response: MoveLeaderResponse,
    },
    Alarms(AlarmResponse),
    Auth(AuthReply),
    Downgrade {
        action: &'static str,
        response: DowngradeResponse,
    },
    Statuses(Vec<EndpointStatus>),
    Hashes(Vec<EndpointHash>),
    Healths(Vec<EndpointHealth>),
    Progress(ProgressReply),
    Snapshot {
        checked: Checked,
        /// The version of etcd's database format, which etcdutl prints since 3.6.
        version: Option<String>,
    },
    /// The hash of a file's history.
    FileHash(KvHash),
    Backups(Vec<Span>),
    /// The results of replaying them.
    Verified(Vec<Verified>),
}

/// The status of the member at an endpoint.
pub(crate) struct EndpointStatus {
    pub(crate) endpoint: String,
    pub(crate) status: StatusResponse,
    /// The member's topology, if it is a kvd with `--topology`.
    pub(crate) topology: Option<String>,
}

/// The hash of the member at an endpoint.
pub(crate) struct EndpointHash {
    pub(crate) endpoint: String,
    pub(crate) hash: HashKvResponse,
}

/// Whether the member at an endpoint can be used.
pub(crate) struct EndpointHealth {
    pub(crate) endpoint: String,
    /// Why the member is unhealthy.
    pub(crate) error: Option<String>,
    pub(crate) took: Duration,
}

impl Reply {
    pub(crate) fn print(&self, global: &Global) -> Vec<u8> {
        match global.format {
            Format::Simple => simple::print(self, global.shown()),
            Format::Fields => fields::print(self, global.hex).into_bytes(),
            Format::Json => json::print(self, global.hex).into_bytes(),
            Format::Own => own_json::print(self).into_bytes(),
            Format::Table => table::print(self).into_bytes(),
            Format::Protobuf => self.encode(),
        }
    }

    /// Lists of endpoints are not messages, so their commands do not support this format.
    fn encode(&self) -> Vec<u8> {
        match self {
            Self::Get { response, .. } => response.encode_to_vec(),
            Self::Put(response) => response.encode_to_vec(),
            Self::Delete(response) => response.encode_to_vec(),
            Self::Txn(response) => response.encode_to_vec(),
            // etcdctl writes only the header of responses about leases.
            Self::LeaseGrant(response) => header(response.header),
            Self::LeaseTimeToLive { response, .. } => header(response.header),
            Self::LeaseList(response) => header(response.header),
            Self::LeaseKeepAlive(response) => header(response.header),
            Self::LeaseRevoke { response, .. } => response.encode_to_vec(),
            Self::Watch(response) => watch(response).encode_to_vec(),
            Self::Members(members) | Self::MemberChange { members, .. } => members.encode_to_vec(),
            Self::MemberAdd { response, .. } => response.encode_to_vec(),
            Self::Leader { response, .. } => response.encode_to_vec(),
            Self::Alarms(response) => response.encode_to_vec(),
            Self::Auth(reply) => reply.encoded.clone(),
            Self::Downgrade { response, .. } => response.encode_to_vec(),
            Self::Progress(response) => response.encode_to_vec(),
            Self::Statuses(_)
            | Self::Hashes(_)
            | Self::Healths(_)
            | Self::Snapshot { .. }
            | Self::FileHash(_)
            | Self::Backups(_)
            | Self::Verified(_) => Vec::new(),
        }
    }
}

/// Prints immediately, for commands that continue. Breaks when the reader has closed the pipe.
pub(crate) fn now(bytes: &[u8]) -> Result<ControlFlow<Outcome>, Failure> {
    raw(&terminal::stdout(bytes))
}

/// Like [`now`], but a terminal also gets the bytes unchanged.
pub(crate) fn raw(bytes: &[u8]) -> Result<ControlFlow<Outcome>, Failure> {
    let mut stdout = io::stdout().lock();
    match aside(|| stdout.write_all(bytes).and_then(|()| stdout.flush())) {
        Ok(()) => Ok(ControlFlow::Continue(())),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
            Ok(ControlFlow::Break(Outcome::printed("")))
        }
        Err(error) => Err(Failure::error(error.to_string())),
    }
}

fn header(header: Option<ResponseHeader>) -> Vec<u8> {
    header.unwrap_or_default().encode_to_vec()
}

/// The fields that etcdctl knows: neither the watch's id nor the server's reason.
fn watch(response: &WatchResponse) -> WatchResponse {
    WatchResponse {
        header: Some(response.header.unwrap_or_default()),
        watch_id: 0,
        cancel_reason: String::new(),
        fragment: false,
        ..response.clone()
    }
}

/// The columns of a list, shared by the simple format and the table.
struct Columns {
    titles: Vec<&'static str>,
    rows: Vec<Vec<String>>,
}

/// `None` if the reply is not a list.
fn columns(reply: &Reply) -> Option<Columns> {
    let mut columns = match reply {
        Reply::Members(list) => member_columns(&list.members),
        Reply::Statuses(list) => status_columns(list),
        Reply::Hashes(list) => hash_columns(list),
        Reply::Healths(list) => health_columns(list),
        Reply::Progress(reply) => lag::columns(reply),
        Reply::Snapshot { checked, version } => snapshot_columns(checked, version.as_deref()),
        Reply::FileHash(hash) => file_hash_columns(hash),
        Reply::Backups(spans) => backups::columns(spans),
        Reply::Verified(all) => backups::verified_columns(all),
        _ => return None,
    };
    columns.rows.iter_mut().flatten().for_each(|cell| *cell = terminal::inline(&*cell));
    Some(columns)
}

fn member_columns(members: &[Member]) -> Columns {
    let row = |member: &Member| {
        let status = if member.name.is_empty() { "unstarted" } else { "started" };
        vec![
            format!("{:x}", member.id),
            status.to_owned(),
            member.name.clone(),
            member.peer_ur_ls.join(","),
            member.client_ur_ls.join(","),
            member.is_learner.to_string(),
        ]
    };
    Columns {
        titles: vec!["ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner"],
        rows: members.iter().map(row).collect(),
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

fn hash_columns(list: &[EndpointHash]) -> Columns {
    let later = list.iter().any(|at| at.hash.hash_revision != 0) || name::is_etcds();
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

fn snapshot_columns(snapshot: &Checked, version: Option<&str>) -> Columns {
    let mut row = vec![
        format!("{:x}", snapshot.hash),
        snapshot.revision.to_string(),
        snapshot.keys.to_string(),
        size(i64::try_from(snapshot.size_bytes).unwrap_or(i64::MAX)),
    ];
    let mut titles = vec!["hash", "revision", "total keys", "total size"];
    if let Some(version) = version {
        titles.push("version");
        row.push(version.to_owned());
    }
    Columns { titles, rows: vec![row] }
}

fn file_hash_columns(hash: &KvHash) -> Columns {
    let KvHash { hash, hash_revision, compact_revision } = hash;
    let row = vec![hash.to_string(), hash_revision.to_string(), compact_revision.to_string()];
    Columns { titles: vec!["hash", "hash revision", "compact revision"], rows: vec![row] }
}

/// Whether the status contains the fields that 3.6 added.
fn is_since_3_6(status: &StatusResponse) -> bool {
    !status.storage_version.is_empty() || status.db_size_quota != 0
}

fn took(health: &EndpointHealth) -> String {
    format!("{:?}", health.took)
}

/// A size for people: two digits and the unit, with steps of 1000.
pub(crate) fn size(bytes: i64) -> String {
    const UNITS: [&str; 6] = ["kB", "MB", "GB", "TB", "PB", "EB"];
    let bytes = u64::try_from(bytes).unwrap_or(0);
    if bytes < 1000 {
        return format!("{bytes} B");
    }
    let mut unit_bytes = 1000_u128;
    let mut at = 0;
    while u128::from(bytes) >= unit_bytes * 1000 && at + 1 < UNITS.len() {
        unit_bytes *= 1000;
        at += 1;
    }
    let tenths = (u128::from(bytes) * 10 + unit_bytes / 2) / unit_bytes;
    if tenths < 100 {
        return format!("{}.{} {}", tenths / 10, tenths % 10, UNITS[at]);
    }
    // Rounded twice, to tenths and then to integers, half to even, like the library that etcdctl uses.
    let whole = match tenths % 10 {
        0..5 => tenths / 10,
        5 => tenths / 10 + tenths / 10 % 2,
        _ => tenths / 10 + 1,
    };
    format!("{whole} {}", UNITS[at])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_two_digits() {
        let sizes = [
            (0, "0 B"),
            (999, "999 B"),
            (1000, "1.0 kB"),
            (8192, "8.2 kB"),
            (20480, "20 kB"),
            (24576, "25 kB"),
            (2_147_483_648, "2.1 GB"),
            (i64::MAX, "9.2 EB"),
            (-1, "0 B"),
        ];
        for (bytes, text) in sizes {
            assert_eq!(size(bytes), text);
        }
    }
}
