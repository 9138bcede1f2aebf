//! Prints members, and changes of the membership.

use kvd_client::proto::etcdserverpb::{Member, MemberAddResponse, MemberListResponse};
use prost::Message as _;
use serde_json::{Value, json};

use crate::output::fields::Fields;
use crate::output::json::{Object, array, string};
use crate::output::{Columns, Format, Printer, REFUSED, line, own_json, shell};

pub(super) fn list(printer: Printer, list: &MemberListResponse) -> Vec<u8> {
    let MemberListResponse { header, members } = list;
    match printer.format {
        Format::Simple => columns(members).simple(),
        Format::Table => columns(members).table(),
        Format::Fields => Fields::new(printer).header(*header).each(members, fields).end(),
        Format::Json if printer.hex => json_with_hex(printer, list).line(),
        Format::Json => Object::response(*header).list("members", members.iter().map(json)).line(),
        Format::Own => own_json::response(*header, json!({ "members": own_list(members) })),
        Format::Protobuf => list.encode_to_vec(),
    }
}

/// The responses to these changes have the same fields as a list of members.
pub(super) fn changed(
    printer: Printer,
    id: u64,
    change: &str,
    members: &MemberListResponse,
) -> Vec<u8> {
    let cluster = members.header.unwrap_or_default().cluster_id;
    match printer.format {
        Format::Simple => line(format!("Member {id:16x} {change} cluster {cluster:16x}")),
        // etcdctl ignores `--hex` here.
        Format::Json | Format::Own | Format::Protobuf => {
            list(Printer { hex: false, ..printer }, members)
        }
        Format::Fields | Format::Table => REFUSED,
    }
}

/// `name` and `peer_urls` are from the command line.
pub(super) fn added(
    printer: Printer,
    response: &MemberAddResponse,
    name: &str,
    peer_urls: &str,
) -> Vec<u8> {
    let MemberAddResponse { header, member, members } = response;
    match printer.format {
        Format::Simple => instructions(response, name, peer_urls),
        Format::Json => Object::response(*header)
            .object("member", member.as_ref().map(json))
            .list("members", members.iter().map(json))
            .line(),
        Format::Own => {
            let fields =
                json!({ "member": member.as_ref().map(own), "members": own_list(members) });
            own_json::response(*header, fields)
        }
        Format::Protobuf => response.encode_to_vec(),
        Format::Fields | Format::Table => REFUSED,
    }
}

/// Names the new member, and the environment variables with which it joins.
fn instructions(response: &MemberAddResponse, name: &str, peer_urls: &str) -> Vec<u8> {
    let added = response.member.clone().unwrap_or_default();
    let cluster = response.header.unwrap_or_default().cluster_id;
    let part = if added.is_learner { "as learner " } else { "" };
    let named = |member: &Member| {
        let name = if member.id == added.id { name } else { member.name.as_str() };
        let urls = member.peer_ur_ls.iter().map(|url| format!("{name}={url}"));
        urls.collect::<Vec<_>>()
    };
    let all: Vec<String> = response.members.iter().flat_map(named).collect();
    let lines = [
        format!("Member {:16x} added {part}to cluster {cluster:16x}", added.id),
        String::new(),
        shell::variable("ETCD_NAME", name),
        shell::variable("ETCD_INITIAL_CLUSTER", &all.join(",")),
        shell::variable("ETCD_INITIAL_ADVERTISE_PEER_URLS", peer_urls),
        shell::variable("ETCD_INITIAL_CLUSTER_STATE", "existing"),
    ];
    line(lines.join("\n"))
}

fn columns(members: &[Member]) -> Columns {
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

fn fields<'a>(out: &'a mut Fields, member: &Member) -> &'a mut Fields {
    out.id("ID", member.id).text("Name", &member.name);
    out.each(&member.peer_ur_ls, |out, url| out.text("PeerURL", url));
    out.each(&member.client_ur_ls, |out, url| out.text("ClientURL", url));
    out.field("IsLearner", member.is_learner).end_item()
}

fn json(member: &Member) -> Object {
    Object::new()
        .int("ID", member.id)
        .text("name", &member.name)
        .list("peerURLs", member.peer_ur_ls.iter().map(string))
        .list("clientURLs", member.client_ur_ls.iter().map(string))
        .flag("isLearner", member.is_learner)
}

/// With `--hex`, member ids are strings, and one field name is spelt differently, as in etcdctl.
fn json_with_hex(printer: Printer, response: &MemberListResponse) -> Object {
    let header = response.header.unwrap_or_default();
    let id = |id: u64| format!("\"{id:x}\"");
    let header = Object::new()
        .raw("cluster_id", id(header.cluster_id))
        .raw("member_id", id(header.member_id))
        .int("raft_term", header.raft_term);
    // etcd 3.5 misspells this name.
    let client_urls = if printer.is_since_3_6 { "clientURLs" } else { "clientURLS" };
    let members = response.members.iter().map(|member| {
        Object::new()
            .raw("ID", id(member.id))
            .raw("name", string(&member.name))
            .raw("peerURLs", array(member.peer_ur_ls.iter().map(string)))
            .raw(client_urls, array(member.client_ur_ls.iter().map(string)))
            .flag("isLearner", member.is_learner)
    });
    Object::new().raw("header", header).list("members", members)
}

fn own_list(members: &[Member]) -> Vec<Value> {
    members.iter().map(own).collect()
}

fn own(member: &Member) -> Value {
    json!({
        "id": own_json::id(member.id),
        "name": member.name,
        "peer_urls": member.peer_ur_ls,
        "client_urls": member.client_ur_ls,
        "is_learner": member.is_learner,
    })
}
