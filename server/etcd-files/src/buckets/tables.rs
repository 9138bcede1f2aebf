//! The small buckets of etcd's database, from a state's tables. Leases are not among them, because there can be
//! millions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use kvd_core::auth::Auth;
use kvd_core::command::Membership;
use kvd_core::ids::{ChangeId, MemberId};
use kvd_core::tables::Member;
use kvd_core::view::{View, record_key};

use crate::bbolt::KEY_BYTES_MAX;
use crate::message::{encode_alarm, encode_role, encode_user};
use crate::storage_version;

/// The entries of one bucket.
pub(super) type Entries = BTreeMap<Vec<u8>, Vec<u8>>;

/// etcd's names of the marks that say up to where history is compacted.
pub(super) const COMPACTED: [&[u8]; 2] = [b"finishedCompactRev", b"scheduledCompactRev"];
pub(super) const INDEX: &[u8] = b"consistent_index";
pub(super) const TERM: &[u8] = b"term";
pub(super) const VOTERS: &[u8] = b"confState";
pub(super) const HISTORY: &[u8] = b"x-kvd-history";
pub(super) const VERSION: &[u8] = b"clusterVersion";
pub(super) const AUTH_ENABLED: &[u8] = b"authEnabled";
pub(super) const AUTH_REVISION: &[u8] = b"authRevision";

/// The format that the database names. It is the one that members report; etcd 3.4 and 3.5 ignore it.
const STORAGE_VERSION: &[u8] = b"3.6.0";

/// The entries of this bucket.
///
/// The bucket `cluster` stays empty: etcd sets the cluster's version itself, and older releases refuse a newer one.
pub(super) fn entries(bucket: &str, view: &View) -> Entries {
    match bucket {
        "alarm" => {
            let alarms = view.alarms().iter();
            alarms.map(|(member, kind)| (encode_alarm(*member, *kind), Vec::new())).collect()
        }
        "auth" => auth(view.auth()),
        "authRoles" => {
            let auth = view.auth();
            let role = |name: &str| Some((name.into(), encode_role(name, auth.role(name)?)));
            auth.roles().filter(|name| fits(name)).filter_map(role).collect()
        }
        "authUsers" => {
            let auth = view.auth();
            let user = |name: &str| Some((name.into(), encode_user(name, auth.user(name)?)));
            auth.users().filter(|name| fits(name)).filter_map(user).collect()
        }
        "members" => {
            let members = view.members().present.iter();
            members.map(|(id, member)| (member_key(*id), member_text(*id, member))).collect()
        }
        "members_removed" => {
            let removed = view.members().removed.iter();
            removed.map(|id| (member_key(*id), b"removed".to_vec())).collect()
        }
        "meta" => meta(view),
        _ => Entries::new(),
    }
}

/// Whether etcd's database can have a user or role with this name. Release a91b04f accepted longer ones.
fn fits(name: &str) -> bool {
    name.len() <= KEY_BYTES_MAX
}

/// The number of users and roles that only kvd's own bucket has, so that an etcd restored from the file lacks them.
pub fn names_left_out(auth: &Auth) -> usize {
    auth.users().chain(auth.roles()).filter(|name| !fits(name)).count()
}

fn auth(auth: &Auth) -> Entries {
    let revision = auth.revision.to_be_bytes().to_vec();
    [(AUTH_ENABLED.to_vec(), vec![auth.enabled.into()]), (AUTH_REVISION.to_vec(), revision)].into()
}

fn meta(view: &View) -> Entries {
    let at = view.at();
    let mut entries = Entries::from([
        (INDEX.to_vec(), at.index.0.to_be_bytes().to_vec()),
        (TERM.to_vec(), at.term.0.to_be_bytes().to_vec()),
        (storage_version::VERSION.to_vec(), STORAGE_VERSION.to_vec()),
        (VOTERS.to_vec(), voters_text(&view.membership().1)),
    ]);
    if let Some(main) = view.compacted() {
        let mark = record_key(ChangeId { main, sub: 0 });
        entries.extend(COMPACTED.map(|name| (name.to_vec(), mark.to_vec())));
    }
    entries
}

fn member_key(id: MemberId) -> Vec<u8> {
    format!("{:x}", id.0).into()
}

/// A member as JSON, with the fields in etcd's order.
fn member_text(id: MemberId, member: &Member) -> Vec<u8> {
    let mut text = format!("{{\"id\":{},\"peerURLs\":{}", id.0, texts(&member.peer_urls));
    if member.is_learner {
        text.push_str(",\"isLearner\":true");
    }
    if !member.name.is_empty() {
        text.push_str(&format!(",\"name\":{}", quoted(&member.name)));
    }
    if !member.client_urls.is_empty() {
        text.push_str(&format!(",\"clientURLs\":{}", texts(&member.client_urls)));
    }
    text.push('}');
    text.into()
}

/// Voters and learners as JSON.
pub(super) fn voters_text(membership: &Membership) -> Vec<u8> {
    let voters: BTreeSet<MemberId> = membership.voters.iter().flatten().copied().collect();
    let learners = membership.nodes.keys().filter(|id| !voters.contains(id));
    let list = |ids: Vec<String>| ids.join(",");
    let learners = list(learners.map(|id| id.0.to_string()).collect());
    let voters = list(voters.iter().map(|id| id.0.to_string()).collect());
    format!("{{\"voters\":[{voters}],\"learners\":[{learners}],\"auto_leave\":false}}").into()
}

fn texts(texts: &[String]) -> String {
    format!("[{}]", texts.iter().map(|text| quoted(text)).collect::<Vec<_>>().join(","))
}

/// A text in JSON.
fn quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for letter in text.chars() {
        match letter {
            '"' | '\\' => quoted.extend(['\\', letter]),
            letter if letter.is_control() => {
                let _infallible = write!(quoted, "\\u{:04x}", u32::from(letter));
            }
            letter => quoted.push(letter),
        }
    }
    quoted.push('"');
    quoted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_json() {
        let member = Member {
            name: "a \"b\"\\\n".to_owned(),
            peer_urls: vec!["http://a:1".to_owned(), "http://b:1".to_owned()],
            is_learner: true,
            ..Member::default()
        };
        let text = String::from_utf8(member_text(MemberId(7), &member)).unwrap();
        let expected = r#"{"id":7,"peerURLs":["http://a:1","http://b:1"],"isLearner":true,"name":"a \"b\"\\\u000a"}"#;
        assert_eq!(text, expected);
    }
}
