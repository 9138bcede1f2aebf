//! The configuration of nginx. Its checks of upstream servers only notice failed connections, so a script asks a
//! member for its health before it gets a connection.

use serde_json::json;

use super::{CHECK, IDLE_HOURS_MAX};
use crate::deploy::description::Description;

pub(super) fn config(cluster: &Description) -> String {
    let (port, metrics) = (cluster.port(), cluster.metrics_port);
    let v6 = if cluster.has_v6() { format!("    listen [::]:{port};\n") } else { String::new() };
    let mut clients = String::new();
    for network in cluster.client_networks() {
        clients.push_str(&format!("    allow {network};\n"));
    }
    if !clients.is_empty() {
        clients.push_str("    deny all;\n");
    }
    let named = cluster.members.iter().filter_map(|member| {
        let name = cluster.name_in_domain(member)?;
        Some(format!("    {name} {};\n", cluster.client_address(member)))
    });
    let named: String = named.collect();
    // The name of the server stands in the first message of an encrypted connection.
    let (map, read, target) = match named.is_empty() {
        true => (String::new(), "", "$client_port"),
        false => (
            format!(
                "  map $ssl_preread_server_name $member {{\n{named}    default $client_port;\n  }}\n"
            ),
            "    ssl_preread on;\n",
            "$member",
        ),
    };
    format!(
        "# Needs nginx's modules stream and njs.\n\
         include /etc/nginx/modules-enabled/*.conf;\n\
         worker_processes auto;\n\
         worker_rlimit_nofile 65536;\n\
         events {{\n  \
           worker_connections 30000;\n\
         }}\n\
         stream {{\n  \
           js_import members from members.js;\n  \
           js_fetch_timeout 1s;\n  \
           js_var $client_port;\n  \
           js_var $metrics_port;\n  \
           proxy_connect_timeout 1s;\n  \
           proxy_timeout {IDLE_HOURS_MAX}h;\n  \
           proxy_socket_keepalive on;\n\
         {map}  \
           server {{\n    \
             listen {port} so_keepalive=on;\n\
         {v6}{clients}{read}    \
             js_access members.choose;\n    \
             proxy_pass {target};\n  \
           }}\n  \
           # Shows on this host whether the balancer reaches a healthy member: http://127.0.0.1:{metrics}{CHECK}\n  \
           server {{\n    \
             listen 127.0.0.1:{metrics};\n    \
             js_access members.choose;\n    \
             proxy_pass $metrics_port;\n  \
           }}\n\
         }}\n",
    )
}

/// The script that chooses a member for each connection.
pub(super) fn script(cluster: &Description) -> String {
    let member = |member| {
        let (client, metrics) = (cluster.client_address(member), cluster.metrics_address(member));
        format!("  {},\n", json!({"client": client, "metrics": metrics}))
    };
    let members: String = cluster.members.iter().map(member).collect();
    format!(
        "const members = [\n{members}];\n\
         \n\
         // Gives the connection to a healthy member, beginning with a random one.\n\
         async function choose(connection) {{\n  \
           const first = Math.floor(Math.random() * members.length);\n  \
           for (let i = 0; i < members.length; i++) {{\n    \
             const member = members[(first + i) % members.length];\n    \
             try {{\n      \
               const answer = await ngx.fetch(`http://${{member.metrics}}{CHECK}`);\n      \
               if (answer.status == 200) {{\n        \
                 connection.variables.client_port = member.client;\n        \
                 connection.variables.metrics_port = member.metrics;\n        \
                 connection.allow();\n        \
                 return;\n      \
               }}\n    \
             }} catch (error) {{\n      \
               connection.warn(`${{member.metrics}}: ${{error}}`);\n    \
             }}\n  \
           }}\n  \
           connection.deny();\n\
         }}\n\
         \n\
         export default {{choose}};\n",
    )
}
