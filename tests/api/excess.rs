//! Requests beyond the limits for users, roles and members are refused before they reach the log.

use anyhow::{Context as _, ensure};
use kvd_core::limits::{MEMBER_URL_BYTES_MAX, MEMBER_URLS_MAX, NAME_BYTES_MAX};
use kvd_kit::cluster::{Cluster, Program};
use kvd_tests::auth::{kvctl, run_all};
use kvd_tests::fault::caller::Caller;

#[test]
fn what_cannot_be_stored_is_refused() -> anyhow::Result<()> {
    let mut cluster =
        Cluster::start_in_memory(&Program::kvd()?, 1, &["--snapshot-count=1".to_owned()])?;
    let endpoints = cluster.endpoints();
    let longest = "n".repeat(NAME_BYTES_MAX);
    run_all(
        &cluster,
        &[&format!("role add {longest}"), &format!("user add {longest} --no-password")],
    )?;

    let caller = Caller::new(&endpoints)?;
    let id = caller.status(&endpoints[0])?.header.context("a header")?.member_id;
    let long = "n".repeat(70_000);
    let urls: Vec<String> =
        (0..=MEMBER_URLS_MAX).map(|at| format!("http://127.0.0.1:{}", at + 1)).collect();
    for (arguments, expected) in [
        (format!("role add {longest}n"), "kvd: the name is longer than 1023 bytes"),
        (format!("role add {long}"), "kvd: the name is longer than 1023 bytes"),
        (format!("user add {long} --no-password"), "kvd: the name is longer than 1023 bytes"),
        (format!("role grant-permission {longest} read {long}"), "kvd: the permission's key"),
        (format!("member add m1 --peer-urls={}", urls.join(",")), "kvd: a member can have 64 URLs"),
        (
            format!("member update {id:x} --peer-urls=unix:///{}", &long[..MEMBER_URL_BYTES_MAX]),
            "kvd: a member can have 64 URLs",
        ),
    ] {
        let (succeeded, text) = kvctl(&endpoints, &arguments)?;
        ensure!(!succeeded && text.contains(expected), "{arguments:.30}: {text:.300}");
    }

    let folder = tempfile::tempdir()?;
    run_all(&cluster, &[&format!("snapshot save {}/snapshot.db", folder.path().display())])?;
    ensure!(cluster.member(0).terminate()?.success());
    cluster.member(0).restart()?;
    assert_eq!(kvctl(&endpoints, "role list")?.1, format!("{longest}\n"));
    Ok(())
}
