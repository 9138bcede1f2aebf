//! kvd with other programs: etcd and its tools, client libraries, Kubernetes, Helm, Prometheus, and kvd's releases.
//! Tests that wait long in real time are here too.
//!
//! `.ci/run peers` installs the programs and runs these tests.

mod adopt;
mod auth;
mod backups;
mod certificates;
mod chaos;
mod chart;
mod clients;
mod console;
mod culprit;
mod data_dir;
mod encryption;
mod etcdctl;
mod formats;
mod harness;
mod http;
mod installers;
mod kubeadm;
mod kubernetes;
mod kvbench;
mod manual;
mod metrics;
mod migrate;
mod moves;
mod openssl;
mod porcupine;
mod prometheus;
mod reclaim;
mod rescue;
mod revisions;
mod rights;
mod sessions;
mod snap;
mod snapshot;
mod stop;
mod tls;
mod traces;
mod upgrade;
mod v2_store;

#[path = "../client/peers.rs"]
mod client;
#[path = "../kvctl/peers.rs"]
mod kvctl;

/// The server for those tests of kvctl and of the client that several tiers share.
fn server() -> anyhow::Result<kvd_kit::cluster::Program> {
    kvd_kit::cluster::Program::etcd()
}
