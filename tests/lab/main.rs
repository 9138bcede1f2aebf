//! Members in separate networks, cut off by dropping their packets: connections then hang, while on loopback they would
//! be refused. Needs root, `ip` and `nft`. Without them the tests say so and pass; with `KVD_REQUIRE_ALL=1` they fail.

mod addresses;
mod balancers;
mod crowd;
mod doctor;
mod failover;
mod generated;
mod measure;
mod network;
mod services;
mod shared;
mod site;
mod writer;
