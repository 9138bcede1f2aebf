//! Warns before the quota is reached, and clears the quota's alarm once there is room again.

use std::sync::Arc;
use std::time::Duration;

use kvd_core::command::{AlarmChange, AlarmKind, Command};
use kvd_core::ids::MemberId;
use kvd_core::view::View;

use crate::cluster::Cluster;
use crate::limits::{QUOTA_CLEAR_PERCENT, QUOTA_WARNING_PERCENT};
use crate::request::{Quota, Writer};

/// How often the quota is checked.
const INTERVAL: Duration = Duration::from_secs(1);

/// Logs once when the quota is nearly used, and clears alarms whose cause is gone.
pub(super) async fn watch(cluster: Cluster, writer: Arc<Writer>, quota: Quota, clears_alarm: bool) {
    let mut is_told = false;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let view = cluster.view();
        let is_near = quota.is_used(&view, QUOTA_WARNING_PERCENT);
        if is_near && !is_told {
            tracing::warn!(
                bytes = view.in_use_bytes(),
                quota = quota.bytes(),
                "more than 80 % of the quota is used; at 100 % writes that grow the store are refused: \
                 compact history, delete keys or raise --quota-backend-bytes"
            );
        }
        is_told = is_near;
        if !clears_alarm || view.alarms().is_empty() || quota.is_used(&view, QUOTA_CLEAR_PERCENT) {
            continue;
        }
        for member in outlived_alarms(&cluster, &view) {
            let clear = AlarmChange { raise: false, member, kind: AlarmKind::NoSpace };
            match writer.write_own(Command::Alarm(clear)).await {
                Ok(()) => {
                    tracing::info!(%member, "the data is below the quota again: alarm NOSPACE cleared")
                }
                Err(error) => tracing::debug!(%error, "alarm NOSPACE could not be cleared yet"),
            }
        }
    }
}

/// The NOSPACE alarms that this member clears once well below the quota: its own, and, if it leads, those of
/// members that were removed or do not answer.
fn outlived_alarms(cluster: &Cluster, view: &View) -> Vec<MemberId> {
    let leads = cluster.leads();
    let members = view.members();
    let seen = cluster.raft.seen();
    // An alarm that an operator raised for an unknown member id stays.
    let is_gone = |member| {
        members.removed.contains(&member)
            || members.present.contains_key(&member) && !seen.connected.contains(&member)
    };
    let alarms = view.alarms().iter().filter(|(_, kind)| *kind == AlarmKind::NoSpace);
    let members = alarms.map(|(member, _)| *member);
    members.filter(|member| *member == cluster.own_id() || leads && is_gone(*member)).collect()
}
