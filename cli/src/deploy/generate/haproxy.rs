//! The configuration of haproxy. It passes connections on without reading them, so certificates work end to end. Only
//! in the mode `path`, it ends the encryption.

use kvd_client::proto::proxy::{CLIENT_NAME, MEMBER_PATH, NOT_SENT, SCHEME};

use super::{CHECK, IDLE_HOURS_MAX};
use crate::deploy::description::{Description, Member, Mode};

/// The parts of the file that depend on the mode.
#[derive(Default)]
struct Parts {
    /// Lines of the sections of these names.
    global: &'static str,
    defaults: String,
    /// Options of the clients' port, and of each member.
    bind: String,
    server: String,
    /// Rules for all clients, and for those that ask for a certain member.
    rules: String,
    named_rules: String,
}

impl Parts {
    fn of(cluster: &Description) -> Self {
        let unread = Self { defaults: "  mode tcp\n".to_owned(), ..Self::default() };
        match (cluster.mode(), &cluster.certificates) {
            (Some(Mode::Path), Some(folder)) => Self::of_paths(folder, cluster.revocation_list),
            // The name of the server stands in the first message of an encrypted connection.
            (Some(Mode::Subdomain), _) => Self {
                rules: "  tcp-request inspect-delay 5s\n  tcp-request content accept if { req.ssl_hello_type 1 }\n".to_owned(),
                ..unread
            },
            _ => unread,
        }
    }

    fn of_paths(folder: &str, has_list: bool) -> Self {
        // OpenSSL's error 3 means that an authority has no list: a new one, whose files have not arrived here yet.
        let list = has_list
            .then(|| format!(" crl-file '{folder}/revoked.crl' crt-ignore-err 3 ca-ignore-err 3"));
        let list = list.unwrap_or_default();
        let grpc =
            r#"content-type application/grpc string "\n" hdr grpc-status 14 hdr grpc-message"#;
        let verified = format!("ca-file '{folder}/ca.crt' verify required");
        Self {
            global: "  ssl-load-extra-del-ext\n  tune.h2.max-concurrent-streams 10000\n",
            defaults: format!(
                "  mode http\n  \
                   # Clients share no connections to members, so a slow one delays no other.\n  \
                   http-reuse never\n  \
                   option prefer-last-server\n  \
                   # No member got the request. With this text, clients repeat even a write.\n  \
                   http-error status 503 {grpc} '{NOT_SENT}'\n  \
                   http-error status 502 {grpc} 'the connection to the member broke'\n  \
                   http-error status 504 {grpc} 'the member did not answer'\n"
            ),
            bind: format!(" ssl crt '{folder}/server.crt' alpn h2,http/1.1 {verified}{list}"),
            server: format!(" ssl crt '{folder}/gateway-client.crt' alpn h2 ws h1 {verified}"),
            // The user is the last common name, as on the members.
            rules: format!(
                "  http-request set-header {SCHEME} https\n  \
                   http-request set-header {CLIENT_NAME} %[ssl_c_s_dn(cn,-1),base64]\n"
            ),
            named_rules: format!("  http-request replace-path {MEMBER_PATH}[^/]+(/.*) \\1\n"),
        }
    }
}

/// The condition under which a client asks for this member.
fn asks_for(cluster: &Description, member: &Member) -> Option<String> {
    Some(match cluster.mode()? {
        Mode::Path => format!("path_beg {MEMBER_PATH}{}/", member.name),
        Mode::Subdomain => format!("req.ssl_sni -i {}", cluster.name_in_domain(member)?),
    })
}

pub(super) fn config(cluster: &Description) -> String {
    let (port, metrics) = (cluster.port(), cluster.metrics_port);
    let Parts { global, defaults, bind, server, rules, named_rules } = Parts::of(cluster);
    let address = if cluster.has_v6() { format!("[::]:{port} v4v6") } else { format!(":{port}") };
    let mut clients = String::new();
    for network in cluster.client_networks() {
        clients.push_str(&format!("  acl is_client src {network}\n"));
    }
    if !clients.is_empty() {
        clients.push_str("  tcp-request connection reject unless is_client\n");
    }
    let check =
        format!("check port {metrics} inter 500ms fall 3 rise 1 on-marked-down shutdown-sessions");
    let (mut members, mut health) = (String::new(), String::new());
    // Clients that ask for a certain member get it as long as it lives, also without a leader.
    let (mut named, mut alone) = (String::new(), String::new());
    for member in &cluster.members {
        let (name, client) = (&member.name, cluster.client_address(member));
        let checked = cluster.metrics_address(member);
        let server = match server.as_str() {
            "" => String::new(),
            options => format!("{options} verifyhost {name}"),
        };
        if let Some(asked) = asks_for(cluster, member) {
            named.push_str(&format!("  use_backend member-{name} if {{ {asked} }}\n"));
            alone.push_str(&format!(
                "\nbackend member-{name}\n\
                 {named_rules}  \
                   retries 0\n  \
                   option httpchk GET /livez\n  \
                   server {name} {client}{server} {check}\n"
            ));
        }
        members.push_str(&format!("  server {name} {client}{server}\n"));
        health.push_str(&format!("  server {name} {checked} track members/{name}\n"));
    }
    format!(
        "global\n  \
           user haproxy\n  \
           group haproxy\n  \
           log stdout format short daemon notice\n\
         {global}\
         \n\
         defaults\n\
         {defaults}  \
           log global\n  \
           timeout connect 1s\n  \
           timeout check 1s\n  \
           timeout client {IDLE_HOURS_MAX}h\n  \
           timeout server {IDLE_HOURS_MAX}h\n  \
           option clitcpka\n  \
           option srvtcpka\n  \
           # If a member refuses a connection, another one gets it at once.\n  \
           retries 3\n  \
           option redispatch 1\n\
         \n\
         listen members\n  \
           bind {address}{bind}\n\
         {clients}{rules}{named}  \
           balance leastconn\n  \
           option httpchk GET {CHECK}\n  \
           default-server {check}\n\
         {members}{alone}\
         \n\
         # Shows on this host whether the balancer reaches a healthy member: http://127.0.0.1:{metrics}{CHECK}\n\
         listen health\n  \
           bind 127.0.0.1:{metrics}\n\
         {health}",
    )
}
