//! Warns before the quota is reached, and clears the quota's alarm once there is room again.
//!
//! The quota limits the live data in the state, not the space that the store takes on disk. Live data is the same on
//! all members, and space that compaction freed counts as free at once. The store itself never shrinks, so an alarm
//! that depended on its size would never end.

use std::sync::Arc;
use std::time::Duration;

use kvd_core::command::{AlarmChange, AlarmKind, Command};
use kvd_core::ids::MemberId;
use kvd_core::view::View;
use kvd_storage::space::Level;

use crate::Caller;
use crate::limits::{QUOTA_CLEAR_PERCENT, QUOTA_WARNING_PERCENT};
use crate::node::Node;
use crate::shutdown::Shutdown;

/// The quota in bytes if the flag is 0; etcd's default.
const QUOTA_DEFAULT: i64 = 2 << 30;

/// How often the quota is checked.
const LOOK: Duration = Duration::from_secs(1);

/// The effective quota in bytes for a configured value; `None` for no limit.
pub(crate) fn quota_bytes(configured: i64) -> Option<u64> {
    u64::try_from(if configured == 0 { QUOTA_DEFAULT } else { configured }).ok()
}

fn percent(bytes: u64, percent: u64) -> u64 {
    bytes / 100 * percent
}

impl Node {
    /// Whether the disk has so little space that this member refuses commands that grow the store, or would refuse them
    /// if it led.
    pub fn is_disk_nearly_full(&self) -> bool {
        *self.space.borrow() < Level::Plenty
    }

    /// Whether so much of the quota is used that an operator should act.
    pub(crate) fn is_quota_nearly_used(&self, view: &View) -> bool {
        let quota = quota_bytes(self.limits.quota_bytes);
        quota.is_some_and(|quota| view.in_use_bytes() >= percent(quota, QUOTA_WARNING_PERCENT))
    }

    /// The NOSPACE alarms that this member clears once well below the quota: its own, and, if it leads, those of
    /// members that were removed or do not answer.
    fn outlived_alarms(&self, view: &View) -> Vec<MemberId> {
        let quota = quota_bytes(self.limits.quota_bytes);
        let is_reason_left =
            quota.is_some_and(|quota| view.in_use_bytes() >= percent(quota, QUOTA_CLEAR_PERCENT));
        if !self.limits.clears_alarm || is_reason_left || view.alarms().is_empty() {
            return Vec::new();
        }
        let leads = self.leader() == Some(self.own.member_id);
        let (members, seen) = (view.members(), self.raft.seen());
        // An alarm that an operator raised for an unknown member id stays.
        let is_gone = |member| {
            members.removed.contains(&member)
                || members.present.contains_key(&member) && !seen.connected.contains(&member)
        };
        let alarms = view.alarms().iter().filter(|(_, kind)| *kind == AlarmKind::NoSpace);
        let members = alarms.map(|(member, _)| *member);
        members
            .filter(|member| *member == self.own.member_id || leads && is_gone(*member))
            .collect()
    }
}

/// Logs once when the quota is nearly used, and clears alarms whose cause is gone.
pub(crate) async fn watch_quota(node: Arc<Node>, shutdown: Shutdown) {
    let mut is_told = false;
    loop {
        tokio::select! {
            () = tokio::time::sleep(LOOK) => {}
            () = shutdown.begun() => return,
        }
        let view = node.view();
        let is_near = node.is_quota_nearly_used(&view);
        if is_near && !is_told {
            tracing::warn!(
                bytes = view.in_use_bytes(),
                quota = quota_bytes(node.limits.quota_bytes),
                "more than 80 % of the quota is used; at 100 % writes that grow the store are refused: \
                 compact history, delete keys or raise --quota-backend-bytes"
            );
        }
        is_told = is_near;
        for member in node.outlived_alarms(&view) {
            let clear = AlarmChange { raise: false, member, kind: AlarmKind::NoSpace };
            match node.write(&Caller::OWN, Command::Alarm(clear)).await {
                Ok(_) => {
                    tracing::info!(%member, "there is room again: the alarm NOSPACE is taken back")
                }
                Err(error) => tracing::debug!(%error, "alarm NOSPACE could not be cleared yet"),
            }
        }
    }
}
