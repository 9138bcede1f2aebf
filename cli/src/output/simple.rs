//! The simple format, for people and shell scripts.

use kvd_client::proto::etcdserverpb::response_op::Response;
use kvd_client::proto::etcdserverpb::{
    DeleteRangeResponse, LeaseTimeToLiveResponse, Member, MemberAddResponse, PutResponse,
    RangeResponse, TxnResponse, WatchResponse,
};
use kvd_client::proto::mvccpb::KeyValue;

use super::terminal::inline;
use super::{Reply, Shown, columns, shell, took};

pub(super) fn print(reply: &Reply, shown: Shown) -> Vec<u8> {
    let mut out = Out { bytes: Vec::new(), shown };
    match reply {
        Reply::Get { response, values_only } => out.range(response, *values_only),
        Reply::Put(response) => out.put(response),
        Reply::Delete(response) => out.delete(response),
        Reply::Txn(response) => out.txn(response),
        Reply::LeaseGrant(lease) => {
            let (id, ttl) = (lease.id, lease.ttl);
            out.line(format!("lease {id:016x} granted with TTL({ttl}s)"));
        }
        Reply::LeaseRevoke { id, .. } => out.line(format!("lease {id:016x} revoked")),
        Reply::LeaseTimeToLive { response, with_keys } => out.time_to_live(response, *with_keys),
        Reply::LeaseList(response) => {
            out.line(format!("found {} leases", response.leases.len()));
            response.leases.iter().for_each(|lease| out.line(format!("{:016x}", lease.id)));
        }
        Reply::LeaseKeepAlive(response) => {
            let (id, ttl) = (response.id, response.ttl);
            out.line(format!("lease {id:016x} keepalived with TTL({ttl})"));
        }
        Reply::Auth(reply) if reply.text.is_empty() => {}
        Reply::Auth(reply) => out.line(&reply.text),
        Reply::Watch(response) => out.watch(response),
        Reply::Healths(list) => {
            // Unhealthy endpoints are reported on stderr.
            for at in list.iter().filter(|at| at.error.is_none()) {
                out.line(format!(
                    "{} is healthy: successfully committed proposal: took = {}",
                    inline(&at.endpoint),
                    took(at)
                ));
            }
        }
        Reply::MemberAdd { response, name, peer_urls } => out.member_add(response, name, peer_urls),
        Reply::MemberChange { id, change, members } => {
            let cluster = members.header.unwrap_or_default().cluster_id;
            out.line(format!("Member {id:16x} {change} cluster {cluster:16x}"));
        }
        Reply::Leader { from, to, .. } => {
            out.line(format!("Leadership transferred from {from:x} to {to:x}"));
        }
        Reply::Alarms(response) => {
            for alarm in &response.alarms {
                let (member, kind) = (alarm.member_id, alarm.alarm().as_str_name());
                // Like protobuf's text format, including the blank at the end.
                let member =
                    if member == 0 { String::new() } else { format!("memberID:{member} ") };
                out.line(format!("{member}alarm:{kind} "));
            }
        }
        Reply::Downgrade { action, response } => {
            let version = inline(&response.version);
            out.line(format!("Downgrade {action} success, cluster version {version}"));
        }
        Reply::Members(_)
        | Reply::Statuses(_)
        | Reply::Hashes(_)
        | Reply::Progress(_)
        | Reply::Backups(_)
        | Reply::Verified(_)
        | Reply::FileHash(_)
        | Reply::Snapshot { .. } => {
            for row in columns(reply).map(|columns| columns.rows).unwrap_or_default() {
                out.line(row.join(", "));
            }
        }
    }
    out.bytes
}

struct Out {
    bytes: Vec<u8>,
    shown: Shown,
}

impl Out {
    fn line(&mut self, line: impl AsRef<[u8]>) {
        self.bytes.extend_from_slice(line.as_ref());
        self.bytes.push(b'\n');
    }

    fn pair(&mut self, kv: &KeyValue) {
        self.line(self.shown.key(&kv.key));
        self.line(self.shown.value(&kv.value));
    }

    fn range(&mut self, response: &RangeResponse, values_only: bool) {
        for kv in &response.kvs {
            if values_only { self.line(self.shown.value(&kv.value)) } else { self.pair(kv) }
        }
    }

    fn put(&mut self, response: &PutResponse) {
        self.line("OK");
        if let Some(kv) = &response.prev_kv {
            self.pair(kv);
        }
    }

    fn delete(&mut self, response: &DeleteRangeResponse) {
        self.line(response.deleted.to_string());
        for kv in &response.prev_kvs {
            self.pair(kv);
        }
    }

    fn time_to_live(&mut self, response: &LeaseTimeToLiveResponse, with_keys: bool) {
        let LeaseTimeToLiveResponse { id, ttl, granted_ttl, keys, .. } = response;
        if *granted_ttl == 0 && *ttl == -1 {
            return self.line(format!("lease {id:016x} already expired"));
        }
        let mut line =
            format!("lease {id:016x} granted with TTL({granted_ttl}s), remaining({ttl}s)");
        if !with_keys {
            return self.line(line);
        }
        line.push_str(", attached keys([");
        let mut keys = keys.join(&b' ');
        if self.shown == Shown::OnTerminal {
            keys = self.shown.key(&keys);
        }
        self.line([line.as_bytes(), &keys, b"])"].concat());
    }

    fn watch(&mut self, response: &WatchResponse) {
        for event in &response.events {
            self.line(event.r#type().as_str_name());
            if let Some(kv) = &event.prev_kv {
                self.pair(kv);
            }
            if let Some(kv) = &event.kv {
                self.pair(kv);
            }
        }
    }

    /// Also prints the environment variables with which the new member joins.
    fn member_add(&mut self, response: &MemberAddResponse, name: &str, peer_urls: &str) {
        let added = response.member.clone().unwrap_or_default();
        let cluster = response.header.unwrap_or_default().cluster_id;
        let part = if added.is_learner { "as learner " } else { "" };
        self.line(format!("Member {:16x} added {part}to cluster {cluster:16x}", added.id));
        let named = |member: &Member| {
            let name = if member.id == added.id { name } else { member.name.as_str() };
            let urls = member.peer_ur_ls.iter().map(|url| format!("{name}={url}"));
            urls.collect::<Vec<_>>()
        };
        let all: Vec<String> = response.members.iter().flat_map(named).collect();
        self.line("");
        self.line(shell::variable("ETCD_NAME", name));
        self.line(shell::variable("ETCD_INITIAL_CLUSTER", &all.join(",")));
        self.line(shell::variable("ETCD_INITIAL_ADVERTISE_PEER_URLS", peer_urls));
        self.line(shell::variable("ETCD_INITIAL_CLUSTER_STATE", "existing"));
    }

    fn txn(&mut self, response: &TxnResponse) {
        self.line(if response.succeeded { "SUCCESS" } else { "FAILURE" });
        for response in &response.responses {
            self.line("");
            match &response.response {
                Some(Response::ResponseRange(range)) => self.range(range, false),
                Some(Response::ResponsePut(put)) => self.put(put),
                Some(Response::ResponseDeleteRange(delete)) => self.delete(delete),
                Some(Response::ResponseTxn(txn)) => self.txn(txn),
                None => {}
            }
        }
    }
}
