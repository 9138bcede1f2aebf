//! The console of three members in headless Chromium. The steps are in `tests/browser/scenes`.

use anyhow::Result;
use kvd_kit::cluster::{Cluster, Program};
use kvd_tests::browser;
use kvd_tests::fault::steady;
use kvd_tests::pki::{CLIENT, Encrypted};
use parking_lot::Mutex;

/// One browser runs at a time, because several would take the CPU from tests that keep leases alive.
static TURN: Mutex<()> = Mutex::new(());

fn play(scene: &str) -> Result<()> {
    let _turn = TURN.lock();
    browser::play(scene, &Cluster::start_in_memory(&Program::kvd()?, 3, &steady())?, &[])
}

#[test]
fn each_screen_shows_what_happens() -> Result<()> {
    play("screens")
}

#[test]
fn a_controller_behind_kube_apiserver_is_named() -> Result<()> {
    play("kubernetes")
}

#[test]
fn pages_outlive_the_leader_and_the_quorum() -> Result<()> {
    play("failures")
}

#[test]
fn a_user_with_one_prefix_sees_nothing_else() -> Result<()> {
    play("users")
}

#[test]
fn hostile_bytes_stay_text() -> Result<()> {
    play("hostile")
}

#[test]
fn another_origin_gets_nothing() -> Result<()> {
    play("origins")
}

#[test]
fn screens_are_accessible_in_both_schemes_and_widths() -> Result<()> {
    play("design")
}

#[test]
fn kvctl_serves_the_pages_of_a_cluster_with_mtls() -> Result<()> {
    let _turn = TURN.lock();
    let members = Encrypted::start(&Program::kvd()?, 3, &["--console=off".to_owned()])?;
    let files = [
        ("ETCDCTL_CACERT", members.pki.file("ca.crt")),
        ("ETCDCTL_CERT", members.pki.file(&format!("{CLIENT}.crt"))),
        ("ETCDCTL_KEY", members.pki.file(&format!("{CLIENT}.key"))),
    ];
    browser::play("kvctl", &members.cluster, &files)
}
