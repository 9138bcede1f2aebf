//! kvbench against its own floor, kvd and a real etcd.

mod floor;
mod objects;
mod stores;
mod summary;
mod support;
mod troubles;
