//! The progress of the members; etcdctl has no such command.

use std::time::Duration;

use kvd_client::proto::members::{MemberProgress, Part, ProgressReply};
use serde_json::json;

use crate::output::{Columns, Printer, size};

pub(super) fn print(printer: Printer, reply: &ProgressReply) -> Vec<u8> {
    printer.own_list(columns(reply), &json(reply))
}

fn columns(reply: &ProgressReply) -> Columns {
    let row = |member: &MemberProgress| {
        let lag = match member.matched {
            0 => "unknown".to_owned(),
            matched => reply.last.saturating_sub(matched).to_string(),
        };
        let silent = member.silent_ms.map(|ms| format!("{:?}", Duration::from_millis(ms)));
        let bytes = member.snapshot.map(|it| i64::try_from(it.sent_bytes).unwrap_or(i64::MAX));
        vec![
            format!("{:x}", member.member_id),
            member.name.clone(),
            part(member).to_owned(),
            (member.member_id == reply.leader).to_string(),
            lag,
            silent.unwrap_or_else(|| "never heard".to_owned()),
            bytes.map_or_else(String::new, |bytes| format!("{} sent", size(bytes))),
        ]
    };
    Columns {
        titles: vec!["ID", "name", "part", "is leader", "entries behind", "silent for", "snapshot"],
        rows: reply.members.iter().map(row).collect(),
    }
}

/// Ids are hexadecimal strings, because most JSON parsers lose the last digits of such large numbers.
fn json(reply: &ProgressReply) -> String {
    let member = |member: &MemberProgress| {
        json!({
            "id": format!("{:x}", member.member_id),
            "name": member.name,
            "part": part(member),
            "matched": member.matched,
            "silent_ms": member.silent_ms,
            "snapshot": member.snapshot.map(|it| json!({
                "index": it.index,
                "sent_bytes": it.sent_bytes,
            })),
        })
    };
    let members: Vec<_> = reply.members.iter().map(member).collect();
    let leader = format!("{:x}", reply.leader);
    json!({ "leader": leader, "last": reply.last, "members": members }).to_string()
}

fn part(member: &MemberProgress) -> &'static str {
    match member.part() {
        Part::Learner => "learner",
        Part::Joining => "joining",
        Part::Voter => "voter",
    }
}

#[cfg(test)]
mod tests {
    use kvd_client::proto::members::Snapshot;

    use super::*;

    #[test]
    fn who_is_behind_shows() {
        let leader = MemberProgress {
            member_id: 0x1a,
            name: "a".to_owned(),
            part: Part::Voter.into(),
            matched: 90,
            silent_ms: Some(0),
            snapshot: None,
        };
        let new = MemberProgress {
            member_id: 0x2b,
            name: String::new(),
            part: Part::Joining.into(),
            matched: 0,
            silent_ms: Some(120),
            snapshot: Some(Snapshot { index: 80, sent_bytes: 20_000_000 }),
        };
        let reply = ProgressReply { leader: 0x1a, last: 90, members: vec![leader, new] };
        let rows: Vec<String> = columns(&reply).rows.iter().map(|row| row.join(", ")).collect();
        assert_eq!(
            rows,
            ["1a, a, voter, true, 0, 0ns, ", "2b, , joining, false, unknown, 120ms, 20 MB sent",]
        );
        assert!(json(&reply).contains(r#""id":"2b""#));
    }
}
