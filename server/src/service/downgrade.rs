//! Downgrades, as etcd's clients announce them: a request is checked and replicated, and every member shows it.
//!
//! Nothing else changes, neither the cluster's version nor the data, because no older kvd has another data format.
//! Tools that go through the steps of a downgrade get the answers that they expect.

use kvd_core::command::{ClusterVersion, Command};
use kvd_core::query::{Versions, VersionsFound};
use kvd_member::Caller;
use kvd_member::node::Node;
use kvd_member::request::Consistency;
use kvd_proto::etcdserverpb as pb;
use kvd_proto::etcdserverpb::downgrade_request::DowngradeAction;
use tonic::Status;

use super::convert::header;
use super::write::write;
use crate::grpc::status;

/// Answers a Downgrade request.
pub(super) async fn answer(
    node: &Node,
    caller: &Caller,
    request: pb::DowngradeRequest,
) -> Result<pb::DowngradeResponse, Status> {
    let action = DowngradeAction::try_from(request.action)
        .map_err(|_unknown| Status::unknown("etcdserver: unknown method"))?;
    let change = match action {
        DowngradeAction::Cancel => Some(None),
        DowngradeAction::Validate | DowngradeAction::Enable => {
            let target = parse(&request.version).ok_or_else(|| {
                Status::invalid_argument("etcdserver: wrong downgrade target version format")
            })?;
            let read = node.reader().read(caller, Consistency::Linearizable, Versions).await;
            check(read.map_err(status::status)?.0, target)?;
            (action == DowngradeAction::Enable).then_some(Some(target))
        }
    };
    if let Some(target) = change {
        write(node, caller, 0, Ok(Command::Downgrade(target))).await?;
    }
    let status = node.status();
    let version = decided(status.cluster_version)?;
    Ok(pb::DowngradeResponse {
        header: header(status.header, status.revision),
        version: format!("{}.{}", version.major, version.minor),
    })
}

fn decided(version: Option<ClusterVersion>) -> Result<ClusterVersion, Status> {
    version.ok_or_else(|| {
        Status::failed_precondition("etcdserver: cluster version not found during downgrade")
    })
}

/// Allows one downgrade at a time, by one minor version.
fn check(versions: VersionsFound, target: ClusterVersion) -> Result<(), Status> {
    let version = decided(versions.cluster)?;
    if (target.major, target.minor.checked_add(1)) != (version.major, Some(version.minor)) {
        return Err(Status::invalid_argument("etcdserver: invalid downgrade target version"));
    }
    match versions.downgrade {
        Some(_) => {
            Err(Status::failed_precondition("etcdserver: cluster has a downgrade job in progress"))
        }
        None => Ok(()),
    }
}

/// Parses `3.5`, `3.5.1` or `3.5.1-rc.0+build`. Only the major and minor version are returned.
fn parse(text: &str) -> Option<ClusterVersion> {
    let number = |text: &str| {
        let plain = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        plain.then(|| text.parse::<u32>().ok()).flatten()
    };
    let mut parts = text.splitn(3, '.');
    let version = ClusterVersion { major: number(parts.next()?)?, minor: number(parts.next()?)? };
    if let Some(patch) = parts.next() {
        number(patch.split(['-', '+']).next()?)?;
    }
    Some(version)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_have_two_numbers_or_three() {
        let version = |major, minor| Some(ClusterVersion { major, minor });
        assert_eq!([parse("3.5"), parse("3.5.0"), parse("3.5.9-rc.1")], [version(3, 5); 3]);
        for wrong in ["", "3", "3.", "v3.5", "3.5.", "3.5.x", "3.5.0.1", "-3.5", "3.+5"] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
