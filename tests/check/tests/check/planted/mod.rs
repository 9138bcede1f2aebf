//! Planted violations: each is found and reported as its kind.

mod leases;
mod locks;
mod order;
mod tale;
mod time;
mod watches;
