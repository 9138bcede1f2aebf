//! A Service that makes a cloud provider create a balancer. It leads to members in static pods, and only to those whose
//! readiness probe succeeds.

use serde_json::json;

use super::kubernetes::yaml;
use crate::deploy::description::{CloudBalancer, Description, Provider};

/// The manifest for `kubectl apply`.
pub(super) fn service(cluster: &Description, balancer: CloudBalancer) -> String {
    let CloudBalancer { provider, internal } = balancer;
    let annotations = match (provider, internal) {
        // The first is for the AWS Load Balancer Controller, the second for Kubernetes' own controller.
        (Provider::Aws, true) => json!({
            "service.beta.kubernetes.io/aws-load-balancer-scheme": "internal",
            "service.beta.kubernetes.io/aws-load-balancer-internal": "true",
        }),
        (Provider::Aws, false) => {
            json!({"service.beta.kubernetes.io/aws-load-balancer-scheme": "internet-facing"})
        }
        (Provider::Gcp, true) => json!({"networking.gke.io/load-balancer-type": "Internal"}),
        (Provider::Azure, true) => {
            json!({"service.beta.kubernetes.io/azure-load-balancer-internal": "true"})
        }
        (Provider::Openstack, true) => {
            json!({"service.beta.kubernetes.io/openstack-internal-load-balancer": "true"})
        }
        // Without an annotation, a balancer is public.
        (Provider::Gcp | Provider::Azure | Provider::Openstack, false) => json!({}),
    };
    let mut spec = json!({
        "type": "LoadBalancer",
        "selector": {"component": "kvd"},
        "ports": [{"name": "client", "port": cluster.port(), "targetPort": cluster.client_port}],
    });
    let networks = cluster.client_networks();
    if !networks.is_empty() {
        let networks: Vec<String> = networks.into_iter().map(network).collect();
        spec["loadBalancerSourceRanges"] = json!(networks);
    }
    yaml(&json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": "kvd", "namespace": "kube-system", "annotations": annotations},
        "spec": spec,
    }))
}

/// A Service takes only networks, no single addresses.
fn network(network: &str) -> String {
    match network {
        network if network.contains('/') => network.to_owned(),
        address if address.contains(':') => format!("{address}/128"),
        address => format!("{address}/32"),
    }
}
