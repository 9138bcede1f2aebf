//! The screens, one file each, with a template of the same name.

mod cluster;
mod key;
mod keys;
mod leases;
mod load;
mod timeline;

pub(crate) use self::cluster::Cluster;
pub(crate) use self::key::Key;
pub(crate) use self::keys::Keys;
pub(crate) use self::leases::Leases;
pub(crate) use self::load::Load;
