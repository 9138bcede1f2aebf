//! The fields format: one `"Name" : value` per line.

use std::fmt::Display;

use kvd_client::proto::etcdserverpb::response_op::Response;
use kvd_client::proto::etcdserverpb::{
    DeleteRangeResponse, Member, PutResponse, RangeResponse, ResponseHeader, TxnResponse,
    WatchResponse,
};
use kvd_client::proto::mvccpb::KeyValue;
use kvd_etcd_files::Checked;

use super::terminal::inline;
use super::{EndpointHash, EndpointHealth, EndpointStatus, Reply, is_since_3_6, took};
use crate::compat::name;
use crate::compat::quote::quote;

pub(super) fn print(reply: &Reply, hex: bool) -> String {
    let mut out = Out { lines: String::new(), is_since_3_6: name::is_etcds(), hex };
    match reply {
        Reply::Get { response, .. } => out.range(response),
        Reply::Put(response) => out.put(response),
        Reply::Delete(response) => out.delete(response),
        Reply::Txn(response) => out.txn(response),
        Reply::LeaseGrant(response) => {
            out.header(response.header);
            out.lease("ID", response.id);
            out.field("TTL", response.ttl);
        }
        Reply::LeaseRevoke { response, .. } => out.header(response.header),
        Reply::LeaseTimeToLive { response, .. } => {
            out.header(response.header);
            out.lease("ID", response.id);
            out.field("TTL", response.ttl);
            out.field("GrantedTTL", response.granted_ttl);
            response.keys.iter().for_each(|key| out.text("Key", key));
        }
        Reply::LeaseList(response) => {
            out.header(response.header);
            response.leases.iter().for_each(|lease| out.lease("ID", lease.id));
        }
        Reply::LeaseKeepAlive(response) => {
            out.header(response.header);
            out.lease("ID", response.id);
            out.field("TTL", response.ttl);
        }
        Reply::Auth(reply) => {
            out.header(reply.header);
            if out.is_since_3_6 {
                out.lines.push_str(&reply.lines);
            }
        }
        Reply::Watch(response) => out.watch(response),
        Reply::Members(response) => {
            out.header(response.header);
            response.members.iter().for_each(|member| out.member(member));
        }
        Reply::Alarms(response) => {
            out.header(response.header);
            for alarm in &response.alarms {
                out.id("MemberID", alarm.member_id);
                out.field("AlarmType", alarm.alarm().as_str_name());
                out.end();
            }
        }
        // Their commands do not support this format.
        Reply::MemberAdd { .. }
        | Reply::MemberChange { .. }
        | Reply::Leader { .. }
        | Reply::Progress(_)
        | Reply::Backups(_)
        | Reply::Verified(_)
        | Reply::Downgrade { .. } => {}
        Reply::Statuses(list) => list.iter().for_each(|at| out.status(at)),
        Reply::Hashes(list) => list.iter().for_each(|at| out.hash(at)),
        Reply::Healths(list) => list.iter().for_each(|at| out.health(at)),
        Reply::FileHash(hash) => {
            out.field("Hash", hash.hash);
            out.field("Hash revision", hash.hash_revision);
            out.field("Compact revision", hash.compact_revision);
        }
        Reply::Snapshot { checked, version } => out.snapshot(checked, version.as_deref()),
    }
    out.lines
}

struct Out {
    lines: String,
    /// Whether the output follows etcd 3.6, and not 3.5.
    is_since_3_6: bool,
    /// Prints ids in hexadecimal, which only 3.6 does.
    hex: bool,
}

impl Out {
    fn snapshot(&mut self, checked: &Checked, version: Option<&str>) {
        self.field("Hash", checked.hash);
        self.field("Revision", checked.revision);
        self.field("Keys", checked.keys);
        self.field("Size", checked.size_bytes);
        version.iter().for_each(|version| self.field("Version", inline(version)));
    }

    fn field(&mut self, name: &str, value: impl Display) {
        self.lines.push_str(&format!("\"{name}\" : {value}\n"));
    }

    fn text(&mut self, name: &str, value: impl AsRef<[u8]>) {
        self.field(name, quote(value.as_ref()));
    }

    fn id(&mut self, name: &str, id: u64) {
        if self.hex && self.is_since_3_6 {
            return self.field(name, format_args!("{id:x}"));
        }
        self.field(name, id);
    }

    fn lease(&mut self, name: &str, id: i64) {
        if self.hex && self.is_since_3_6 {
            return self.field(name, format_args!("{id:016x}"));
        }
        self.field(name, id);
    }

    fn end(&mut self) {
        self.lines.push('\n');
    }

    fn header(&mut self, header: Option<ResponseHeader>) {
        let header = header.unwrap_or_default();
        self.id("ClusterID", header.cluster_id);
        self.id("MemberID", header.member_id);
        if header.revision > 0 || !self.is_since_3_6 {
            self.field("Revision", header.revision);
        }
        self.field("RaftTerm", header.raft_term);
    }

    fn pair(&mut self, before: &str, kv: &KeyValue) {
        self.text(&format!("{before}Key"), &kv.key);
        self.field(&format!("{before}CreateRevision"), kv.create_revision);
        self.field(&format!("{before}ModRevision"), kv.mod_revision);
        self.field(&format!("{before}Version"), kv.version);
        self.text(&format!("{before}Value"), &kv.value);
        self.lease(&format!("{before}Lease"), kv.lease);
    }

    fn range(&mut self, response: &RangeResponse) {
        self.header(response.header);
        for kv in &response.kvs {
            self.pair("", kv);
        }
        self.field("More", response.more);
        self.field("Count", response.count);
    }

    fn put(&mut self, response: &PutResponse) {
        self.header(response.header);
        if let Some(kv) = &response.prev_kv {
            self.pair("Prev", kv);
        }
    }

    fn delete(&mut self, response: &DeleteRangeResponse) {
        self.header(response.header);
        self.field("Deleted", response.deleted);
        for kv in &response.prev_kvs {
            self.pair("Prev", kv);
        }
    }

    fn txn(&mut self, response: &TxnResponse) {
        self.header(response.header);
        self.field("Succeeded", response.succeeded);
        for response in &response.responses {
            match &response.response {
                Some(Response::ResponseRange(range)) => self.range(range),
                Some(Response::ResponsePut(put)) => self.put(put),
                Some(Response::ResponseDeleteRange(delete)) => self.delete(delete),
                Some(Response::ResponseTxn(txn)) => self.txn(txn),
                None => {}
            }
        }
    }

    fn watch(&mut self, response: &WatchResponse) {
        self.header(response.header);
        for event in &response.events {
            self.field("Type", event.r#type().as_str_name());
            if let Some(kv) = &event.prev_kv {
                self.pair("Prev", kv);
            }
            if let Some(kv) = &event.kv {
                self.pair("", kv);
            }
        }
    }

    fn member(&mut self, member: &Member) {
        self.id("ID", member.id);
        self.text("Name", &member.name);
        for url in &member.peer_ur_ls {
            self.text("PeerURL", url);
        }
        for url in &member.client_ur_ls {
            self.text("ClientURL", url);
        }
        self.field("IsLearner", member.is_learner);
        self.end();
    }

    fn status(&mut self, at: &EndpointStatus) {
        let status = &at.status;
        let later = is_since_3_6(status);
        self.header(status.header);
        self.text("Version", &status.version);
        if later {
            self.text("StorageVersion", &status.storage_version);
        }
        self.field("DBSize", status.db_size);
        if later {
            self.field("DBSizeInUse", status.db_size_in_use);
            self.field("DBSizeQuota", status.db_size_quota);
        }
        self.field("Leader", status.leader);
        self.field("IsLearner", status.is_learner);
        self.field("RaftIndex", status.raft_index);
        self.field("RaftTerm", status.raft_term);
        self.field("RaftAppliedIndex", status.raft_applied_index);
        self.field("Errors", format!("[{}]", inline(status.errors.join(" "))));
        self.text("Endpoint", &at.endpoint);
        if later {
            let downgrade = status.downgrade_info.clone().unwrap_or_default();
            self.text("DowngradeTargetVersion", downgrade.target_version);
            self.field("DowngradeEnabled", downgrade.enabled);
        }
        if let Some(topology) = &at.topology {
            self.text("Topology", topology);
        }
        self.end();
    }

    fn hash(&mut self, at: &EndpointHash) {
        self.header(at.hash.header);
        self.text("Endpoint", &at.endpoint);
        self.field("Hash", at.hash.hash);
        if at.hash.hash_revision != 0 {
            self.field("HashRevision", at.hash.hash_revision);
        }
        self.end();
    }

    fn health(&mut self, at: &EndpointHealth) {
        self.text("Endpoint", &at.endpoint);
        self.field("Health", at.error.is_none());
        self.field("Took", took(at));
        self.field("Error", inline(at.error.as_deref().unwrap_or_default()));
        self.end();
    }
}
