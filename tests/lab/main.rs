//! Tests that need root or judge a time, and tests of the fixtures. `.ci/run lab` runs them one at a time.
//!
//! Members run in separate networks and are cut off by dropping their packets: connections then hang, while on loopback
//! they would be refused.

mod addresses;
mod backlog;
mod balancers;
mod chaos;
mod console;
mod control_plane;
mod crowd;
mod damage;
mod disk_full;
mod doctor;
mod failover;
mod fixtures;
mod floods;
mod generated;
mod heartbeats;
mod kubernetes;
mod leases;
mod mass_expiry;
mod measure;
mod memory;
mod memory_limit;
mod migrate;
mod network;
mod packages;
mod powercut;
mod rolling;
mod sectors;
mod services;
mod shared;
mod shortages;
mod sick;
mod site;
mod source_address;
mod succession;
mod unready;
mod volumes;
mod writer;

#[path = "../client/lab.rs"]
mod client;
#[path = "../kvctl/lab.rs"]
mod kvctl;

/// The server for those tests of kvctl and of the client that several tiers share.
fn server() -> anyhow::Result<kvd_kit::cluster::Program> {
    kvd_kit::cluster::Program::kvd()
}
