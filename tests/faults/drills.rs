//! After each fault, the commands that kvctl prints lead to a cluster that serves, with all data that still existed.
//!
//! The full disk is in the lab, and the wrong delete among kvctl's tests on a terminal.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use kvd_kit::cluster::{Cluster, Place, Program};
use kvd_kit::wait;
use kvd_tests::operator::Operator;
use kvd_tls::issue::{Authority, Issued, Order};

fn start(count: usize, flags: &[String]) -> Result<(Cluster, Operator)> {
    let cluster = Cluster::start_in_memory(&Program::kvd()?, count, flags)?;
    let operator = Operator::new(&cluster.endpoints())?;
    operator.write_data()?;
    Ok((cluster, operator))
}

#[test]
fn a_lost_quorum() -> Result<()> {
    let (mut cluster, operator) = start(3, &[])?;
    operator.insist(&format!("KVCTL_ENDPOINTS={} kvctl get data/20", cluster.endpoints()[0]))?;
    (1..3).try_for_each(|member| cluster.member(member).kill())?;
    let [compare] = &operator.remedy("the quorum is lost", "kvctl")?[..] else { panic!() };
    wait::until("the outage is recorded", || {
        Ok(operator.run("kvctl doctor || true")?.contains("m0 had no quorum"))
    })?;
    let steps = operator.insist(compare)?;
    let step = steps.lines().find_map(|line| line.trim().strip_prefix("systemd: "));
    let data_dir = cluster.members()[0].data_dir().display().to_string();
    operator.run(&(step.context(steps.clone())?.replace("/var/lib/kvd", &data_dir) + " --yes"))?;
    operator.ensure_data()?;

    let survivor = Operator::new(&cluster.endpoints()[..1])?;
    cluster.member(0).kill()?;
    cluster.member(0).restart()?;
    survivor.until_sound(&["m0 had no quorum", "cluster recover` restarted it", "after a crash"])
}

#[test]
fn a_pause_of_all_members_leaves_a_trace() -> Result<()> {
    let (cluster, operator) = start(1, &[])?;
    cluster.members()[0].pause()?;
    wait::let_pass(std::time::Duration::from_secs(3));
    cluster.members()[0].resume()?;
    operator.until_sound(&["m0 was frozen"])
}

#[test]
fn a_used_up_quota() -> Result<()> {
    let (_cluster, operator) = start(1, &["--quota-backend-bytes=4000000".to_owned()])?;
    operator.run("while head -c 500000 /dev/urandom | base64 | kvctl put large; do :; done")?;
    for command in operator.remedy("of its quota", "kvctl")? {
        operator.run(&command)?;
    }
    operator.ensure_data()?;
    operator.until_sound(&[])
}

#[test]
fn a_damaged_member_and_a_lost_one() -> Result<()> {
    let (mut cluster, operator) = start(3, &[])?;
    cluster.member(1).terminate()?;
    let member = cluster.members()[1].data_dir().join("member");
    operator.run(&format!("rm -r {}/state-*", member.display()))?;
    cluster.member(1).restart()?;
    operator.until_sound(&["m1 found damage", "it was told to stop"])?;

    cluster.member(2).kill()?;
    fs::remove_dir_all(cluster.members()[2].data_dir())?;
    for command in operator.remedy("m2 does not answer", "kvctl")? {
        operator.insist(&command)?;
    }
    operator.ensure_data()?;
    Operator::new(&cluster.endpoints()[..2])?.until_sound(&[])
}

#[test]
fn an_expired_certificate() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let place = Place { encrypted: true, ..Place::new(folder.path().to_owned()) };
    let mut operator = Operator::new(&[place.client_url()])?;
    let description = format!("members: [{{name: m0, address: {}}}]", place.address);
    fs::write(operator.directory().join("cluster.yaml"), description)?;
    operator.run("kvctl tls init --output=files cluster.yaml")?;
    let files = operator.directory().join("files");
    let own = |name: &str| files.join("m0/pki/etcd").join(name);
    operator.export("KVCTL_CACERT", &own("ca.crt").display().to_string());
    let flags = ["cert", "key", "peer-cert", "peer-key", "peer-trusted-ca"].into_iter();
    let flags = flags.zip(["server.crt", "server.key", "peer.crt", "peer.key", "ca.crt"]);
    let flags = flags.map(|(flag, file)| format!("--{flag}-file={}", own(file).display()));
    let names = vec![place.address.to_string()];
    let _cluster = Cluster::start_at(&Program::kvd()?, vec![place], &Vec::from_iter(flags))?;
    operator.write_data()?;

    let read = |name: &str| fs::read_to_string(files.join("ca").join(name));
    let authority = Authority::open(Issued { certificate: read("ca.crt")?, key: read("ca.key")? })?;
    let order = Order { names, for_server: true, days: -2..-1, ..Order::default() };
    authority.issue(&order)?.write(&own("server.crt"), &own("server.key"))?;
    wait::until("clients are refused", || Ok(operator.run("kvctl get data/1").is_err()))?;
    for command in operator.remedy("does not answer", "rotate")? {
        operator.run(&command)?;
    }
    operator.ensure_data()
}

#[test]
fn a_stale_backup() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let location = folder.path().join("backups");
    let (mut cluster, operator) =
        start(1, &[format!("--backup-to=file://{}", location.display())])?;
    operator.insist(&format!("kvctl snapshot list file://{} | grep -q 20", location.display()))?;
    fs::rename(&location, folder.path().join("unmounted"))?;
    fs::write(&location, "no directory")?;
    operator.run("kvctl put late write")?;
    for command in operator.remedy("of the backup fails", "kvctl")? {
        operator.run(&command)?;
    }

    cluster.member(0).kill()?;
    let member = &cluster.members()[0];
    fs::remove_dir_all(member.data_dir())?;
    let (data_dir, url) = (member.data_dir().display(), member.peer_url());
    operator.run(&format!(
        "kvctl snapshot restore backup.db --name=m0 --data-dir={data_dir} --initial-cluster=m0={url} \
         --initial-advertise-peer-urls={url}"
    ))?;
    cluster.member(0).restart()?;
    ensure!(operator.insist("kvctl get late")? == "late\nwrite\n");
    operator.ensure_data()
}
