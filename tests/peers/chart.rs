//! The Helm chart, rendered by the real Helm: Kubernetes' schemas accept its objects, they agree with each other, and
//! kvd accepts the flags in them.

mod kubernetes;
mod placement;
mod rendered;
mod rollout;
mod start;
mod texts;

use std::fs;
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};
use kvd_config::{Config, Invocation, SharedAddress};
use kvd_kit::programs;
use serde_json::Value;

use self::rendered::{Pod, Rendered, helm, text};

/// Versions of Kubernetes: the oldest that the chart supports, and new ones.
const KUBERNETES: [&str; 4] = ["1.30", "1.35", "1.36", "1.37"];

/// Settings that make the chart write all objects and flags that it can.
const EVERYTHING: &str = r#"
deployment:
  replicaCount: 5
  separateHosts: preferred
  separateZones: required
  priorityClassName: high
  serviceAccountName: kvd
  nodeSelector: {disk: ssd}
  tolerations: [{key: store, operator: Exists}]
  podAnnotations: {a: b}
  podLabels: {c: d}
image: {repository: registry.example/kvd, tag: "1", pullSecrets: [pull]}
config:
  highAvailabilityMode: off
  listenAddress: "[::]"
  flags: ["--quota-backend-bytes=8589934592", "--auto-compaction-retention=1h"]
persistence: {storageClassName: fast}
service:
  type: LoadBalancer
  nodePort: 30379
  externalTrafficPolicy: Local
  annotations: {e: f}
  loadBalancerClass: example.org/balancer
  loadBalancerSourceRanges: [10.0.0.0/8]
tls:
  clients: {issuer: {name: clients, kind: ClusterIssuer}, names: [kvd.example]}
  peers: {issuer: {name: members, kind: Issuer}}
networkPolicy:
  enabled: true
  clients: [{podSelector: {matchLabels: {app: shop}}}]
  metrics: [{ipBlock: {cidr: 10.1.0.0/16}}]
metrics: {serviceMonitor: {enabled: true, labels: {release: prometheus}}}
backup: {to: "file:///backup/kvd", every: 30m, keep: 24h, credentialsSecret: s3, keySecret: key, volumeClaim: shared}
restore: {from: "file:///backup/old", at: "7", history: "1f"}
metallb:
  addresses: [10.0.50.20/32]
  mode: bgp
  bgpPeers: [{myASN: 64512, peerASN: 64513, peerAddress: 10.0.0.1}]
"#;

/// Objects of other projects, for which Kubernetes has no schema.
const FOREIGN: [&str; 3] = ["cert-manager.io/", "metallb.io/", "monitoring.coreos.com/"];

/// Settings that are refused, and a part of the reason.
const REFUSED: &[(&str, &str)] = &[
    ("gateway: {domain: kv.example}", "gateway.domain needs"),
    ("gateway: {secretName: a}", "gateway.secretName needs"),
    ("config: {highAvailabilityMode: path}\ntls: {clients: {secretName: a}}", "of its own"),
    ("config: {highAvailabilityMode: third}", "highAvailabilityMode"),
    ("tls: {peers: {secretName: a, secretPrefix: b}}", "exclude each other"),
    ("deployment: {replicaCount: 0}", "replicaCount"),
    ("deployment: {replicaCount: 8}", "replicaCount"),
    ("deployment: {replicas: 3}", "replicas"),
    ("service: {nodePort: 30379}", "service.nodePort needs"),
    ("metallb: {addresses: [10.0.0.1/32]}", "need service.type LoadBalancer"),
    ("metallb: {bgpPeers: [{peerASN: 1}]}", "metallb.bgpPeers needs"),
    ("backup: {to: \"file:///elsewhere\", volumeClaim: a}", "must be in file:///backup/"),
    ("backup: {to: \"file:///backup/a\"}", "name its claim in backup.volumeClaim"),
    ("restore: {from: 's3://a'}\nconfig: {initialClusterState: existing}", "founds a cluster"),
    ("restore: {from: 's3://a'}\nbackup: {to: 's3://a/'}", "set restore.history"),
    ("restore: {at: '7'}", "need the location"),
    ("restore: {from: /backup/a.db}", "backup.volumeClaim"),
    ("backup: {every: 1h}", "backup.to is empty"),
    ("image: {tag: \"a\\x9bb\"}", "control character"),
];

fn replicas(count: usize) -> String {
    format!("deployment: {{replicaCount: {count}}}")
}

fn with_paths() -> String {
    EVERYTHING.replace("Mode: off", "Mode: path")
}

fn with_subdomains() -> String {
    EVERYTHING.replace("Mode: off", "Mode: subdomain") + "gateway: {domain: kv.example, port: 443}"
}

#[test]
fn gateways_stand_between_the_service_and_the_members() -> Result<()> {
    let rendered = Rendered::new(&with_subdomains())?;
    let labels = &rendered.first("Deployment")?["spec"]["template"]["metadata"]["labels"];
    ensure!(rendered.first("Service")?["spec"]["selector"] == *labels);
    let mut guarded = rendered.all("NetworkPolicy").map(|it| &it["spec"]["podSelector"]);
    ensure!(guarded.any(|it| it["matchLabels"] == *labels), "anyone enters through a gateway");
    let domain = SharedAddress::Subdomain("kv.example:443".to_owned());
    ensure!(config(&rendered.pods()?[0])?.shared_address == Some(domain));
    let names = rendered.all("Certificate").map(|it| it["spec"]["dnsNames"].to_string());
    let names = String::from_iter(names);
    ensure!(names.contains("kvd-4.kv.example"), "{names}");
    ensure!(rendered.gateway()?.words.concat().contains("kvd-4.kv.example=https://kvd-4."));
    Ok(())
}

#[test]
fn kubernetes_accepts_it() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("objects.yaml");
    let all = [EVERYTHING.to_owned(), with_paths(), with_subdomains()];
    let mut objects = String::new();
    for settings in [1, 3, 5, 7].map(replicas).iter().chain(&all) {
        let linted = helm(&["lint", "--strict"], settings)?;
        ensure!(linted.status.success(), "{}", String::from_utf8_lossy(&linted.stdout));
        let rendered = Rendered::new(settings)?;
        let is_foreign = |object: &Value| {
            let version = object["apiVersion"].as_str().unwrap_or_default();
            FOREIGN.iter().any(|group| version.starts_with(group))
        };
        let own = rendered.documents.iter().filter(|(_, object)| !is_foreign(object));
        objects.extend(own.map(|(text, _)| format!("---\n{text}")));
    }
    fs::write(&file, objects)?;
    for version in KUBERNETES {
        let program = programs::find("kubernetes-validate")?;
        let mut command = Command::new(program);
        let checked = command.args(["--strict", "--quiet", "-k", version]).arg(&file).output()?;
        let said = [checked.stdout, checked.stderr].concat();
        let said = String::from_utf8_lossy(&said);
        ensure!(checked.status.success() && said.trim().is_empty(), "{version}: {said}");
    }
    Ok(())
}

#[test]
fn members_agree_and_a_majority_always_stays() -> Result<()> {
    for count in 1..=7 {
        let rendered = Rendered::new(&replicas(count))?;
        let pods = rendered.pods()?;
        ensure!(pods.len() == count, "{count} members are {} pods", pods.len());
        for pod in &pods {
            let config = config(pod)?;
            ensure!(config.name == pod.name && config.initial_cluster.len() == count, "{pod:?}");
            config.verify_bootstrap(str::to_owned)?;
        }
        let budget = rendered.all("PodDisruptionBudget").next();
        let evicted = budget.map(|it| it["spec"]["maxUnavailable"].as_u64().context("a number"));
        match evicted.transpose()? {
            None => ensure!(count == 1, "{count} members have no budget"),
            Some(evicted) => {
                let evicted = usize::try_from(evicted)?;
                ensure!(count - evicted > count / 2, "{evicted} of {count} may be evicted");
                ensure!(count < 3 || evicted > 0, "no host with one of {count} can be drained");
            }
        }
    }
    Ok(())
}

/// Reads a pod's flags as kvd does. They must cause no warning.
fn config(pod: &Pod) -> Result<Config> {
    let no_file = |_: &std::path::Path| Err(std::io::ErrorKind::NotFound.into());
    match kvd_config::parse(&pod.words[0], &pod.words[1..], [], no_file) {
        Ok(Invocation::Serve(config)) if config.warnings.is_empty() => Ok(*config),
        other => bail!("{:?}: {other:?}", pod.words),
    }
}

#[test]
fn kvd_accepts_every_flag() -> Result<()> {
    let rendered = Rendered::new(EVERYTHING)?;
    for pod in rendered.pods()? {
        let config = config(&pod)?;
        config.verify_bootstrap(str::to_owned)?;
        ensure!(config.backup.is_some() && config.quota_bytes == 8_589_934_592, "{config:?}");
    }
    Ok(())
}

#[test]
fn every_selector_finds_the_members() -> Result<()> {
    let rendered = Rendered::new(EVERYTHING)?;
    let labels = &rendered.pod_template()?["metadata"]["labels"];
    let apart = &rendered.pod_template()?["spec"];
    let near = &apart["affinity"]["podAntiAffinity"];
    let near = &near["preferredDuringSchedulingIgnoredDuringExecution"][0]["podAffinityTerm"];
    let policy = &rendered.first("NetworkPolicy")?["spec"];
    let mut selectors = vec![
        &rendered.first("StatefulSet")?["spec"]["selector"]["matchLabels"],
        &rendered.first("PodDisruptionBudget")?["spec"]["selector"]["matchLabels"],
        &near["labelSelector"]["matchLabels"],
        &apart["topologySpreadConstraints"][0]["labelSelector"]["matchLabels"],
        &policy["podSelector"]["matchLabels"],
    ];
    selectors.extend(rendered.all("Service").map(|service| &service["spec"]["selector"]));
    // Members reach each other on the first two ports.
    let rules = policy["ingress"].as_array().context("rules")?;
    selectors.extend(rules[..2].iter().map(|it| &it["from"][0]["podSelector"]["matchLabels"]));
    ensure!(selectors.len() == 9, "{selectors:#?}");
    for selector in selectors {
        let wanted = selector.as_object().with_context(|| format!("{selector} selects nothing"))?;
        let finds = !wanted.is_empty() && wanted.iter().all(|(name, value)| labels[name] == *value);
        ensure!(finds, "{selector} does not select {labels}");
    }
    Ok(())
}

/// Without sources, a rule would admit everybody.
#[test]
fn a_policy_without_clients_admits_only_members() -> Result<()> {
    let rendered = Rendered::new("networkPolicy: {enabled: true}")?;
    let rules = &rendered.first("NetworkPolicy")?["spec"]["ingress"];
    let rules = rules.as_array().context("rules")?;
    let admits_one = |rule: &Value| rule["from"].as_array().is_some_and(|from| from.len() == 1);
    ensure!(rules.len() == 2 && rules.iter().all(admits_one), "{rules:#?}");
    Ok(())
}

#[test]
fn each_member_has_its_own_certificates() -> Result<()> {
    let rendered = Rendered::new(EVERYTHING)?;
    let volumes = rendered.pod_template()?["spec"]["volumes"].as_array().context("volumes")?;
    for (pod, port) in rendered.pods()?.iter().flat_map(|pod| [(pod, "clients"), (pod, "peers")]) {
        let key = format!("{}/tls.key", pod.name);
        ensure!(pod.words.iter().any(|word| word.ends_with(&format!("=/etc/kvd/{port}/{key}"))));
        let volume = volumes.iter().find(|it| it["name"] == port).context("a volume")?;
        let mut sources = volume["projected"]["sources"].as_array().context("sources")?.iter();
        let source = sources.find(|it| it.to_string().contains(&key)).context("the key")?;
        let mut issued = rendered.all("Certificate").map(|it| &it["spec"]);
        let own = issued.find(|it| it["secretName"] == source["secret"]["name"]);
        let names = own.context("no certificate")?["dnsNames"].to_string();
        let host = format!("\"{}.kvd-members.default.svc", pod.name);
        ensure!(names.contains(&host) && names.matches("kvd-members").count() == 1, "{names}");
    }
    let shared = Rendered::new("tls: {peers: {secretName: all, issuer: {name: a}}}")?;
    let names = shared.first("Certificate")?["spec"]["dnsNames"].as_array().map(Vec::len);
    ensure!(shared.all("Certificate").count() == 1 && names == Some(3), "{names:?}");
    Ok(())
}

/// Both certificates have the members' host names, and their issuers may have one CA.
#[test]
fn only_the_peers_certificate_opens_the_peer_port() -> Result<()> {
    let rendered = Rendered::new(EVERYTHING)?;
    let mut names: Vec<_> =
        rendered.all("Certificate").map(|it| it["spec"]["commonName"].as_str()).collect();
    names.dedup();
    ensure!(names == [None, Some("kvd-peer")], "{names:?}");
    let flag = "--peer-cert-allowed-cn=kvd-peer".to_owned();
    ensure!(rendered.pods()?[0].words.contains(&flag));
    let own = EVERYTHING.replace("flags: [", "flags: [--peer-cert-allowed-hostname=a, ");
    ensure!(!Rendered::new(&own)?.pods()?[0].words.contains(&flag), "the flags exclude each other");
    Ok(())
}

/// Otherwise, adding a member would restart all others.
#[test]
fn the_number_of_members_is_not_in_their_pods() -> Result<()> {
    let tls = "tls: {peers: {issuer: {name: a}}}";
    let three = Rendered::new(&format!("{}\n{tls}", replicas(3)))?;
    let grown = format!("{}\n{tls}\nconfig: {{initialClusterState: existing}}", replicas(5));
    let five = Rendered::new(&grown)?;
    ensure!(three.pod_template()? == five.pod_template()?);
    ensure!(three.first("ConfigMap")? != five.first("ConfigMap")?);
    Ok(())
}

#[test]
fn settings_without_effect_are_refused() -> Result<()> {
    for (settings, why) in REFUSED {
        let output = helm(&["template", "kvd"], settings)?;
        let errors = String::from_utf8_lossy(&output.stderr);
        // Helm logs the text as a quoted string, too.
        ensure!(!output.status.success() && errors.contains(why), "{settings}: {errors}");
    }
    Ok(())
}

#[test]
fn lint_knows_the_modes() -> Result<()> {
    for (mode, is_known) in [("path", true), ("subdomain", true), ("third", false)] {
        let settings = format!("{}\nconfig:\n  highAvailabilityMode: \"{mode}\"\n", replicas(3));
        let output = helm(&["lint"], &settings)?;
        let said = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.success() == is_known, "{mode}: {said}");
        ensure!(Rendered::new(&settings).is_ok() == is_known, "{mode}");
    }
    Ok(())
}

#[test]
fn its_version_is_that_of_kvd() -> Result<()> {
    let chart = programs::workspace().join("server/packaging/helm/Chart.yaml");
    let chart: Value = serde_saphyr::from_str(&fs::read_to_string(chart)?)?;
    ensure!(text(&chart["appVersion"])? == env!("CARGO_PKG_VERSION"), "{chart}");
    Ok(())
}
