//! The paths of its host that a member needs: a pod mounts them, and a unit creates those that the member writes to.

use std::path::{Path, PathBuf};

use serde::Serialize;

use crate::deploy::description::{Description, Member, NamedPath};

/// The directory of certificates that kubeadm mounts into its pod.
const KUBEADM_CERTIFICATES: &str = "/etc/kubernetes/pki/etcd";

/// A path of the host, at the same place in a pod.
#[derive(Debug, Serialize)]
pub(super) struct Mount {
    name: String,
    path: PathBuf,
    is_directory: bool,
    is_written: bool,
    /// Whether it may be on another host, so that access to it can hang.
    is_remote: bool,
}

impl Mount {
    fn directory(name: &str, path: &str, is_written: bool) -> Self {
        let (name, path) = (name.to_owned(), path.into());
        Self { name, path, is_directory: true, is_written, is_remote: false }
    }

    /// A file brings its directory, because the mount of a file would miss its replacement. A directory such as `/etc`
    /// would hide the image's files.
    fn of(number: usize, named: &NamedPath) -> Self {
        let path = Path::new(&named.path);
        let above = path.parent().filter(|it| !named.is_directory && it.components().count() > 2);
        Self {
            name: format!("flag-{number}"),
            path: above.unwrap_or(path).to_owned(),
            is_directory: named.is_directory || above.is_some(),
            is_written: named.is_written,
            is_remote: named.flag == "backup-to",
        }
    }
}

pub(super) fn of_member(cluster: &Description, member: &Member) -> Vec<Mount> {
    let mut mounts = vec![Mount::directory("data", cluster.data_dir(member), true)];
    let certificates = cluster.certificates.iter();
    mounts.extend(certificates.map(|path| Mount::directory("certificates", path, false)));
    with_flags(cluster, mounts)
}

/// The mounts that kubeadm's own pod lacks.
pub(super) fn of_kubeadm(cluster: &Description) -> Vec<Mount> {
    let data = Mount::directory("", cluster.common_data_dir(), true);
    let certificates = Mount::directory("", KUBEADM_CERTIFICATES, true);
    with_flags(cluster, vec![data, certificates]).split_off(2)
}

fn with_flags(cluster: &Description, mut mounts: Vec<Mount>) -> Vec<Mount> {
    for named in cluster.named_paths().iter().filter(|named| named.path.starts_with('/')) {
        let new = Mount::of(mounts.len(), named);
        let covers =
            |old: &Mount| new.path.starts_with(&old.path) && (old.is_written || !new.is_written);
        if let Some(same) = mounts.iter_mut().find(|old| old.path == new.path) {
            same.is_written |= new.is_written;
        } else if !mounts.iter().any(covers) {
            mounts.push(new);
        }
    }
    mounts
}
