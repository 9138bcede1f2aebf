//! Through one address, clients reach a certain member: by a subdomain, encrypted from end to end, or by a path,
//! through a proxy that ends the encryption.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context as _, Result, ensure};
use kvd_kit::{programs, wait};

use crate::network::{CLIENTS, Network};
use crate::site::{CERTIFICATES, MEMBERS, Process, Role, Site, shell};

const SHARED: &str = "https://kv.test:6443";
/// The user in the certificate of the clients.
const USER: &str = "kube-apiserver-etcd-client";

/// How each script of a client begins. It has a mount namespace of its own, so only it sees these names.
const CLIENT: &str = "\
mount --bind hosts /etc/hosts
export ETCDCTL_ENDPOINTS=https://kv.test:6443 ETCDCTL_CACERT=apiserver/pki/etcd/ca.crt ETCDCTL_COMMAND_TIMEOUT=20s
export ETCDCTL_CERT=apiserver/pki/apiserver-etcd-client.crt ETCDCTL_KEY=apiserver/pki/apiserver-etcd-client.key
web() { curl -isS --noproxy '*' -m 20 --cacert $ETCDCTL_CACERT --cert $ETCDCTL_CERT --key $ETCDCTL_KEY \"$@\"; }
";

#[test]
fn subdomains_through_haproxy() -> Result<()> {
    let scene = Scene::checked("haproxy", "subdomain")?;
    let cluster = format!("{{server: '{SHARED}', certificate-authority: ca/ca.crt}}");
    let config = format!("clusters: [{{name: kv, cluster: {cluster}}}]");
    fs::write(scene.site.folder().join("kubeconfig"), config)?;
    let imported = "unset ETCDCTL_ENDPOINTS ETCDCTL_CACERT; export XDG_CONFIG_HOME=$PWD
        kvctl context import kubeconfig kubeconfig; kvctl --context=kubernetes endpoint health";
    scene.expect(imported, &format!("{SHARED} is healthy"))?;
    scene.a_missing_name_is_found_and_mended()
}

#[test]
fn subdomains_through_nginx() -> Result<()> {
    Scene::checked("nginx", "subdomain").map(drop)
}

#[test]
fn subdomains_through_kvds_gateway() -> Result<()> {
    Scene::checked("kvd", "subdomain").map(drop)
}

#[test]
fn paths_through_haproxy() -> Result<()> {
    let mut scene = Scene::checked("haproxy", "path")?;
    scene.a_new_member_changes_no_certificate()?;
    scene.haproxy_follows_the_authority()
}

#[test]
fn paths_through_kvds_gateway() -> Result<()> {
    Scene::checked("kvd", "path").map(drop)
}

struct Scene {
    _gateway: Option<Process>,
    site: Site,
    by_path: bool,
}

impl Scene {
    /// Starts everything, and makes the checks that all programs must pass in both modes.
    fn checked(program: &str, mode: &str) -> Result<Self> {
        let described = if program == "kvd" { "haproxy" } else { program };
        let settings = format!(
            "certificates: {CERTIFICATES}\nport: 6443\nflags: [--bcrypt-cost=4]\n\
             balancers:\n  program: {described}\n  domain: kv.test\n  mode: {mode}"
        );
        let mut site = Site::new(&[described, "curl"], 1, &settings)?;
        let names =
            format!("{} kv.test h0.kv.test h1.kv.test h2.kv.test\n", Network::address(MEMBERS));
        fs::write(site.folder().join("hosts"), names)?;
        let by_path = mode == "path";
        let gateway = match program {
            "kvd" => Some(gateway(&site, by_path)?),
            _ => site.start(Role::Balancer, MEMBERS).map(|()| None)?,
        };
        let mut scene = Self { _gateway: gateway, site, by_path };
        scene.until_all_answer()?;
        scene.lists_have_the_addresses_that_work()?;
        scene.clients_see_the_right_certificate()?;
        scene.a_connection_stays_with_its_member()?;
        scene.a_member_without_a_majority_is_reached_only_by_name()?;
        scene.a_watch_outlives_each_member()?;
        scene.users_keep_their_rights()?;
        Ok(scene)
    }

    fn client(&self, script: &str) -> Result<String> {
        self.site.run(CLIENTS, &format!("{CLIENT}{script}"))
    }

    fn expect(&self, script: &str, expected: &str) -> Result<()> {
        let printed = self.client(script)?;
        ensure!(printed.contains(expected), "{script}: no {expected:?} in\n{printed}");
        Ok(())
    }

    fn url(&self, member: usize) -> String {
        match self.by_path {
            true => format!("{SHARED}/m/h{member}"),
            false => format!("https://h{member}.kv.test:6443"),
        }
    }

    fn until_all_answer(&self) -> Result<()> {
        let ask = || self.client("kvctl endpoint health --cluster");
        let all =
            || Ok(ask().is_ok_and(|printed| printed.matches("is healthy").count() == MEMBERS));
        wait::until("all members answer", all).with_context(|| format!("{:?}", ask()))
    }

    fn lists_have_the_addresses_that_work(&self) -> Result<()> {
        let status = self.client("kvctl endpoint status --cluster")?;
        let column = |at| status.lines().filter_map(move |line| line.split(", ").nth(at));
        ensure!(column(1).collect::<BTreeSet<_>>().len() == MEMBERS, "{status}");
        for member in 0..MEMBERS {
            let url = self.url(member);
            ensure!(column(0).any(|listed| listed == url), "{status}");
            self.expect(&format!("web {url}/health"), &format!("kv-member: h{member}"))?;
        }
        let url = self.url(1);
        self.expect("kvctl --member=h1 endpoint status", &url)?;
        self.expect(&format!("web --http1.1 {SHARED}/v3/cluster/member/list -d {{}}"), &url)?;
        let upgrade = "-H Connection:upgrade -H Upgrade:websocket -H Sec-WebSocket-Version:13";
        let socket =
            format!("{upgrade} -H Sec-WebSocket-Key:AAAAAAAAAAAAAAAAAAAAAA== {url}/v3/watch");
        let opens = || self.client(&format!("web --http1.1 -m 0.5 {socket} || true"));
        wait::until("a WebSocket opens", || Ok(opens()?.contains("HTTP/1.1 101")))?;
        self.expect("etcdctl endpoint health --cluster", &url)?;
        let own = |member| format!("https://{}:2379", Network::address(member));
        self.expect(&format!("kvctl --endpoints={} member list", own(0)), &own(1))
    }

    fn clients_see_the_right_certificate(&self) -> Result<()> {
        let owner = if self.by_path { "h3" } else { "h1" };
        let shown = self.client(&format!("kvctl tls inspect -w json {}", self.url(1)))?;
        let shown: serde_json::Value = serde_json::from_str(&shown)?;
        ensure!(shown[0]["owner"] == owner, "{shown}");
        self.client(&format!("! curl -s --noproxy '*' --insecure {SHARED}/health")).map(drop)
    }

    fn a_watch_outlives_each_member(&mut self) -> Result<()> {
        let urls: Vec<String> = (0..MEMBERS).map(|member| self.url(member)).collect();
        let kvctl = format!("{} --endpoints={}", programs::kvctl()?.display(), urls.join(","));
        let folder = self.site.folder().to_owned();
        let script =
            format!("cd {}\n{CLIENT}exec {kvctl} watch k --rev=1 >watched", folder.display());
        let _watch = Process::start(&self.site.network, CLIENTS, &shell(&script))?;
        let mut expected = String::new();
        let mut put = |scene: &Self, value: String| {
            scene.client(&format!("{kvctl} put k {value}"))?;
            expected.push_str(&format!("PUT\nk\n{value}\n"));
            let watched = || fs::read_to_string(folder.join("watched")).unwrap_or_default();
            wait::until("the watch has each event once", || Ok(watched() == expected))
                .with_context(watched)
        };
        put(self, "first".to_owned())?;
        for (member, url) in urls.iter().enumerate() {
            self.site.kill(Role::Member, member)?;
            // A put that is forwarded to a dying leader has an unknown outcome.
            let _leader = self.site.member(true)?;
            put(self, format!("without-{member}"))?;
            if self.by_path {
                let lost = format!("! kvctl --endpoints={url} --command-timeout=300ms get k");
                let is_told =
                    || Ok(self.client(&lost)?.contains("there is no connection available"));
                wait::until("the proxy says that it sent nothing", is_told)?;
            }
            self.site.start(Role::Member, member)?;
            self.until_all_answer()?;
        }
        Ok(())
    }

    fn users_keep_their_rights(&self) -> Result<()> {
        self.client(&format!(
            "kvctl user add root:secret; kvctl user grant-role root root
            kvctl role add own; kvctl role grant-permission own readwrite own
            kvctl user add {USER} --no-password; kvctl user grant-role {USER} own
            kvctl auth enable"
        ))?;
        self.expect("kvctl put own 1", "OK")?;
        self.expect("! kvctl put other 1", "permission denied")?;
        // A put of the key `k` that claims to come from root.
        let forged = |url: &str| {
            format!(
                r"printf '\0\0\0\0\3\n\1k' | web --data-binary @- -H content-type:application/grpc \
                -H kvd-client-name-bin:cm9vdA== {url}/etcdserverpb.KV/Put || true"
            )
        };
        let direct = format!("https://{}:2379", Network::address(0));
        for (url, refusal) in [(SHARED, "grpc-status: 7"), (&direct, "trusted-proxies")] {
            // curl may drop an answer that comes before it has sent the whole request.
            wait::until(refusal, || Ok(self.client(&forged(url))?.contains(refusal)))?;
        }
        let claim = "-H Grpc-Metadata-kvd-client-name-bin:cm9vdA==";
        self.expect(
            &format!(r#"web {claim} {SHARED}/v3/kv/put -d '{{"key":"aw=="}}'"#),
            "trusted-proxies",
        )?;
        self.expect("kvctl --user=root:secret auth disable; kvctl get k", "without-2")
    }

    fn a_missing_name_is_found_and_mended(&self) -> Result<()> {
        let others = || self.client("cat h0/pki/etcd/server.crt h2/pki/etcd/server.crt");
        let before = others()?;
        self.client(
            "sed s/kv.test/old.test/ cluster.yaml >old.yaml; kvctl tls rotate --only=h1 old.yaml",
        )?;
        let doctor = || self.client("kvctl doctor || true");
        wait::until("doctor names it", || Ok(doctor()?.contains("but not for h1.kv.test")))?;
        self.expect("kvctl tls rotate --only=h1 --wildcard cluster.yaml", "stolen key")?;
        self.until_all_answer()?;
        ensure!(others()? == before, "other members got new certificates");
        Ok(())
    }

    fn a_new_member_changes_no_certificate(&self) -> Result<()> {
        let written = self.client(
            r"sed 's/members: \[/&{name: new, address: 10.77.0.9}, /' cluster.yaml >grown.yaml
            kvctl tls add-member grown.yaml",
        )?;
        ensure!(written.lines().all(|file| file.starts_with("./new/")), "{written}");
        let generate = "kvctl generate --topology=external --output=grown grown.yaml";
        self.expect(&format!("{generate}; cat grown/h3/haproxy.cfg"), "/m/new/")
    }

    /// haproxy checks the clients' certificates in the members' place, and reads files only when it starts.
    fn haproxy_follows_the_authority(&mut self) -> Result<()> {
        // The first certificate is from the old authority, while both are valid.
        let steal = "cp h0/pki/apiserver-etcd-client.* .";
        let rotate = "kvctl tls rotate cluster.yaml";
        let stolen = "--cert apiserver-etcd-client.crt --key apiserver-etcd-client.key";
        for change in [format!("{steal}; {rotate} --ca"), format!("{rotate}; {steal}")] {
            self.client(&format!("{change}; kvctl tls revoke apiserver-etcd-client.crt"))?;
            self.site.kill(Role::Balancer, MEMBERS)?;
            self.site.start(Role::Balancer, MEMBERS)?;
            self.until_all_answer().context(change)?;
            self.client(&format!("! web {stolen} {SHARED}/health"))?;
        }
        Ok(())
    }

    fn a_member_without_a_majority_is_reached_only_by_name(&self) -> Result<()> {
        (1..MEMBERS).try_for_each(|other| self.site.network.separate(0, other))?;
        let ask = format!("for i in 1 2 3 4 5 6 7 8 9; do web {SHARED}/version || true; done");
        let is_left_out = |answers: String| {
            answers.matches("kv-member").count() == 9 && !answers.contains("kv-member: h0")
        };
        wait::until("it is left out", || Ok(is_left_out(self.client(&ask)?)))?;
        self.expect(&format!("web {}/version", self.url(0)), "kv-member: h0")?;
        self.site.network.heal()?;
        self.until_all_answer()
    }

    /// Otherwise, its serializable reads could go back in time.
    fn a_connection_stays_with_its_member(&self) -> Result<()> {
        let answers = self.client(&format!("web '{SHARED}/version?[1-6]'"))?;
        let members: BTreeSet<_> =
            answers.lines().filter(|it| it.starts_with("kv-member")).collect();
        ensure!(members.len() == 1, "{answers}");
        Ok(())
    }
}

/// Starts `kvd gateway` on the balancer's host.
fn gateway(site: &Site, by_path: bool) -> Result<Process> {
    let domain = if by_path { "" } else { ".kv.test" };
    let member = |at| format!("h{at}{domain}=https://{}:2379", Network::address(at));
    let endpoints = (0..MEMBERS).map(member).collect::<Vec<_>>().join(",");
    let kvd = programs::kvd()?;
    let mut script = format!(
        "exec {} gateway start --listen-addr=:6443 --health-port=2381 --endpoints={endpoints}",
        kvd.display()
    );
    if by_path {
        script = format!(
            "cd {}/pki/etcd\n{script} --high-availability-mode=path \
             --cert-file=server.crt --key-file=server.key --trusted-ca-file=ca.crt --client-crl-file=revoked.crl \
             --cacert=ca.crt --cert=gateway-client.crt --key=gateway-client.key",
            site.files(MEMBERS).display()
        );
    }
    Process::start(&site.network, MEMBERS, &shell(&script))
}
