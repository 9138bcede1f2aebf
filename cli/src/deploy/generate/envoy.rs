//! The configuration of Envoy. It passes connections on without reading them, so certificates work end to end.

use std::net::SocketAddr;

use serde_json::{Value, json};

use super::kubernetes::yaml;
use super::{CHECK, IDLE_HOURS_MAX};
use crate::deploy::description::Description;

pub(super) fn config(cluster: &Description) -> String {
    let (port, metrics) = (cluster.port(), cluster.metrics_port);
    let members = |address: fn(&Description, usize) -> SocketAddr| -> Vec<Value> {
        let member = |at| {
            json!({"endpoint": {
                "address": socket(&address(cluster, at).ip().to_string(), address(cluster, at).port()),
                "health_check_config": {"port_value": metrics},
            }})
        };
        (0..cluster.members.len()).map(member).collect()
    };
    let client = members(|cluster, at| cluster.client_address(&cluster.members[at]));
    let health = members(|cluster, at| cluster.metrics_address(&cluster.members[at]));
    let any = if cluster.has_v6() { "::" } else { "0.0.0.0" };
    let networks = cluster.client_networks();
    let mut chains = vec![chain("members", &networks, None)];
    let mut clusters = vec![targets("members", &client), targets("health", &health)];
    for (member, endpoint) in cluster.members.iter().zip(&client) {
        if let Some(asked) = cluster.name_in_domain(member) {
            let name = format!("member-{}", member.name);
            chains.push(chain(&name, &networks, Some(&asked)));
            clusters.push(targets(&name, std::slice::from_ref(endpoint)));
        }
    }
    let mut members = json!({
        "name": "members",
        "address": socket(any, port),
        "filter_chains": chains,
    });
    if chains.len() > 1 {
        // The name of the server stands in the first message of an encrypted connection.
        members["listener_filters"] = json!([{
            "name": "envoy.filters.listener.tls_inspector",
            "typed_config": {"@type": "type.googleapis.com/envoy.extensions.filters.listener.tls_inspector.v3.TlsInspector"},
        }]);
    }
    // Shows on this host whether the balancer reaches a healthy member.
    let health = json!({
        "name": "health",
        "address": socket("127.0.0.1", metrics),
        "filter_chains": [chain("health", &[], None)],
    });
    yaml(&json!({"static_resources": {"listeners": [members, health], "clusters": clusters}}))
}

fn socket(address: &str, port: u16) -> Value {
    let mut socket = json!({"address": address, "port_value": port});
    if address == "::" {
        socket["ipv4_compat"] = true.into();
    }
    json!({"socket_address": socket})
}

/// Leads connections from these networks to a target, if they ask for this server.
fn chain(target: &str, clients: &[&str], asked: Option<&str>) -> Value {
    let range = |network: &&str| {
        let bits = if network.contains(':') { "128" } else { "32" };
        let (address, prefix) = network.split_once('/').unwrap_or((network, bits));
        json!({"address_prefix": address, "prefix_len": prefix.parse::<u8>().unwrap_or_default()})
    };
    let mut matching = json!({});
    if !clients.is_empty() {
        matching["source_prefix_ranges"] = clients.iter().map(range).collect();
    }
    if let Some(name) = asked {
        matching["server_names"] = json!([name]);
    }
    json!({
        "filter_chain_match": matching,
        "filters": [{
            "name": "envoy.filters.network.tcp_proxy",
            "typed_config": {
                "@type": "type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy",
                "stat_prefix": target,
                "cluster": target,
                "max_connect_attempts": 3,
                "idle_timeout": format!("{}s", IDLE_HOURS_MAX * 3600),
            },
        }],
    })
}

/// The members, as targets of a listener.
fn targets(name: &str, endpoints: &[Value]) -> Value {
    json!({
        "name": name,
        "type": "STATIC",
        "connect_timeout": "1s",
        "lb_policy": "LEAST_REQUEST",
        // Otherwise Envoy uses all members if most are unhealthy.
        "common_lb_config": {"healthy_panic_threshold": {"value": 0}},
        "close_connections_on_host_health_failure": true,
        "upstream_connection_options": {"tcp_keepalive": {}},
        "health_checks": [{
            "timeout": "1s",
            "interval": "0.5s",
            // Without connections, Envoy would check only once a minute.
            "no_traffic_interval": "0.5s",
            "unhealthy_threshold": 3,
            "healthy_threshold": 1,
            "http_health_check": {"path": CHECK},
        }],
        "load_assignment": {"cluster_name": name, "endpoints": [{"lb_endpoints": endpoints}]},
    })
}
