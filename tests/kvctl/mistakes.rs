//! Common mistakes with a running member lead to errors that name the reason and what helps.

use std::fs;

use anyhow::{Context, Result, ensure};
use kvd_kit::cluster::{Cluster, Place, Program, memory_folder};
use kvd_kit::wait::{self, TIMEOUT};
use kvd_kit::{programs, running};
use tempfile::TempDir;

use crate::kvctl::diagnosis::{errors, explains, with_enough_time};
use crate::kvctl::office::Office;
use crate::kvctl::support::{KVCTL, encrypted, endpoint, kvctl, patient, start, works};

#[test]
fn an_encrypted_member_is_explained() -> Result<()> {
    let (office, data) = (Office::new()?, memory_folder()?);
    let place = Place::new(data.path().to_owned());
    let files = ["own.crt", "own.key", "ca.crt"].map(|name| office.path(name));
    office.issue(&place.address.to_string(), 0..5)?.write(&files[0], &files[1])?;
    let cluster = encrypted(&crate::server()?, place, &files)?;
    let [certificate, key, authority] = files.each_ref().map(|path| path.to_str());
    let known = ["--cacert", authority.context("a path")?];
    let own = ["--cert", certificate.context("a path")?, "--key", key.context("a path")?];
    let url = format!("https://{}", endpoint(&cluster));
    works(patient(*KVCTL).args(["--endpoints", &url]).args(known).args(own).args(["get", "a"]))?;
    explains(&url, &known, "client certificate", "--cert and --key")?;
    explains(&endpoint(&cluster), &[], "it expects TLS", "https://")
}

#[test]
fn a_member_without_tls_is_explained() -> Result<()> {
    let cluster = start(1)?;
    let url = format!("https://{}", endpoint(&cluster));
    explains(&url, &[], "does not speak TLS", "use http instead of https")?;
    with_enough_time(|seconds| {
        let told = errors(seconds, &url, &["snapshot", "save", "-"])?;
        ensure!(told.contains("use http instead"), "{told}");
        let told = errors(seconds, &url, &["endpoint", "health"])?;
        ensure!(told.contains("use http instead") && told.contains("is unhealthy"), "{told}");
        Ok(())
    })
}

#[test]
fn a_refusal_names_the_cure() -> Result<()> {
    let cluster = start(1)?;
    let refusal = |arguments: &[&str]| errors(TIMEOUT.as_secs(), &endpoint(&cluster), arguments);
    let folder = TempDir::new()?;
    let large = folder.path().join("large");
    fs::write(&large, vec![b'x'; 3 << 20])?;
    let told = refusal(&["put", "a", "--from-file", large.to_str().context("a path")?])?;
    let sizes = "has 3145736 bytes, and the member accepts about 1572864";
    ensure!(told.contains(sizes), "{told}");

    for line in
        ["user add root:root", "user add bob:bob", "user grant-role root root", "auth enable"]
    {
        works(kvctl(&cluster).args(line.split(' ')))?;
    }
    let told = refusal(&["get", "a"])?;
    ensure!(told.contains("demands a login: name the user with --user"), "{told}");
    let told = refusal(&["get", "a", "--user", "bob:bob"])?;
    ensure!(told.contains("kvctl role grant-permission"), "{told}");
    Ok(())
}

#[test]
fn a_lost_majority_is_explained() -> Result<()> {
    let mut cluster = Cluster::start_in_memory(&crate::server()?, 2, &[])?;
    cluster.member(1).kill()?;
    // The member must give up before kvctl does.
    with_enough_time(|seconds| {
        let told = errors(seconds + 7, &endpoint(&cluster), &["put", "a", "b"])?;
        ensure!(told.contains("more than half of the voting members must run"), "{told}");
        Ok(())
    })
}

#[test]
fn doctor_finds_that_no_other_member_may_fail() -> Result<()> {
    let mut cluster = start(3)?;
    // A member is complete only once it has told its name.
    wait::ok("the cluster is healthy", || works(kvctl(&cluster).arg("doctor")))?;
    cluster.member(1).kill()?;
    // The doctor waits for the dead member until its timeout, and the others may need an election first.
    with_enough_time(|seconds| {
        let mut doctor = kvctl(&cluster);
        doctor.args(["doctor", &format!("--command-timeout={seconds}s")]);
        let told = running::output(&mut doctor, b"")?;
        let text = String::from_utf8_lossy(&told.stdout);
        assert_eq!(told.status.code(), Some(1), "{told:?}");
        ensure!(text.contains("does not answer") && text.contains("one more failure"), "{text}");
        Ok(())
    })
}

#[test]
fn doctor_finds_endpoints_of_different_clusters() -> Result<()> {
    let (one, other) = (start(1)?, start(1)?);
    // The same peer URL and token give the same ids.
    let mut twin = start(1)?;
    twin.member(0).kill()?;
    fs::remove_dir_all(twin.member(0).data_dir())?;
    let peer_url = one.members()[0].peer_url();
    let flags = twin.member(0).arguments_mut();
    flags.retain(|flag| !flag.starts_with("--initial-"));
    let founding = one.members()[0].arguments().iter().filter(|it| it.starts_with("--initial-"));
    flags.extend(founding.cloned());
    ensure!(flags.iter().any(|flag| flag.ends_with(peer_url)), "{flags:?}");
    twin.member(0).restart()?;
    for (second, finding) in [(&other, "different clusters: "), (&twin, "with the same id")] {
        let endpoints = format!("--endpoints={},{}", endpoint(&one), endpoint(second));
        wait::ok("the doctor reports two clusters", || {
            let mut doctor = programs::command(*KVCTL);
            let told = running::output(doctor.args(["doctor", &endpoints]), b"")?;
            let text = String::from_utf8_lossy(&told.stdout);
            ensure!(told.status.code() == Some(1) && text.contains(finding), "{told:?}");
            Ok(())
        })?;
    }
    Ok(())
}

/// etcdctl has these commands since 3.6.
#[test]
fn a_downgrade_is_checked() -> Result<()> {
    let cluster = start(1)?;
    let run = |line: &str| running::output(kvctl(&cluster).args(line.split(' ')), b"");
    // kvd has the API of etcd 3.6.
    let is_3_6 = matches!(crate::server()?, Program::Kvd(_));
    let previous = if is_3_6 { "3.5" } else { "3.4" };
    // A server learns the cluster's version only after it has begun to serve.
    let validate = || works(kvctl(&cluster).args(["downgrade", "validate", previous]));
    let done = wait::ok("the downgrade is valid", validate)?;
    ensure!(done.starts_with("Downgrade validate success, cluster version 3."), "{done}");
    let nothing_to_cancel =
        if is_3_6 { (0, None) } else { (1, Some("etcdserver: no inflight downgrade job")) };
    for (line, (code, error)) in [
        ("downgrade validate", (128, Some("TARGET_VERSION not provided"))),
        ("downgrade enable 3.4 3.5", (128, Some("too many arguments"))),
        ("downgrade cancel", nothing_to_cancel),
    ] {
        let refused = run(line)?;
        let told = String::from_utf8(refused.stderr)?;
        let errors: Vec<&str> =
            told.lines().filter_map(|line| line.strip_prefix("Error: ")).collect();
        assert_eq!((refused.status.code(), errors), (Some(code), Vec::from_iter(error)), "{line}");
    }
    Ok(())
}
