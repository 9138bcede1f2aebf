//! The real etcdctl, in several releases, prints the same with kvd as with a real etcd.

use anyhow::Result;
use kvd_kit::cluster::Program;
use kvd_kit::programs::Etcd;
use kvd_tests::etcdctl::{COMMANDS, compare};

#[test]
fn etcdctl_3_4() -> Result<()> {
    compare(Etcd::V3_4, &Program::kvd()?, false, COMMANDS)
}

#[test]
fn etcdctl_3_5_1() -> Result<()> {
    compare(Etcd::V3_5_1, &Program::kvd()?, false, COMMANDS)
}

#[test]
fn etcdctl_3_5() -> Result<()> {
    compare(Etcd::V3_5, &Program::kvd()?, false, COMMANDS)
}
