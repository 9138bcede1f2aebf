//! The commands in the manual that need etcd or Kubernetes.

use anyhow::Result;
use kvd_kit::programs::{self, Etcd};
use kvd_tests::manual::{KUBERNETES, LIVE_MIGRATION, SNAPSHOT_MIGRATIONS, check};

#[test]
fn operations_with_etcd_work_as_the_page_says() -> Result<()> {
    check(SNAPSHOT_MIGRATIONS, &[Etcd::V3_5.program("etcd")?])
}

#[test]
fn a_running_etcd_migrates_as_the_page_says() -> Result<()> {
    check(LIVE_MIGRATION, &[Etcd::V3_5.program("etcd")?])
}

#[test]
fn kubernetes_runs_as_the_page_says() -> Result<()> {
    let needed = ["kube-apiserver", "kube-controller-manager", "kubectl"].map(programs::find);
    check(KUBERNETES, &needed.into_iter().collect::<Result<Vec<_>>>()?)
}
