//! Tests of the tests: a real etcd passes what kvd must pass.

use anyhow::Result;
use kvd_kit::cluster::Program;
use kvd_kit::programs::Etcd;
use kvd_kit::settings;
use kvd_tests::script::batch;
use kvd_tests::{etcd_client, etcdctl};

/// An answer that was edited by hand fails. With `KVD_RECORD=1`, etcd's answers are written into the files.
#[test]
fn transcripts_are_etcds_answers() -> Result<()> {
    let etcd = Program::etcd()?;
    if settings::is_recording() { batch::record(&etcd) } else { batch::compare(&etcd) }
}

/// The masks hide all differences between two runs.
#[test]
fn two_real_clusters_print_alike() -> Result<()> {
    etcdctl::compare(Etcd::V3_5, &Program::etcd()?, false, etcdctl::COMMANDS)
}

#[test]
fn etcd_client_works_with_a_real_etcd() -> Result<()> {
    etcd_client::exercise(&Program::etcd()?)
}
