//! Logs when an alarm begins and when it ends, on every member.

use std::collections::BTreeSet;
use std::time::Duration;

use kvd_core::command::AlarmKind;
use kvd_core::ids::MemberId;

use crate::cluster::Cluster;
use crate::migration::MOVED;

/// How often the alarms are checked.
const INTERVAL: Duration = Duration::from_secs(1);

/// Logs changes of the alarms.
pub(super) async fn tell(cluster: Cluster) {
    let mut known = BTreeSet::new();
    loop {
        let now: BTreeSet<_> = cluster.view().alarms().iter().copied().collect();
        for (member, kind) in now.difference(&known) {
            let name = cluster.name_of(*member);
            let advice = advice(*member, *kind);
            tracing::warn!(%member, name, alarm = kind.name(), advice, "alarm");
        }
        for (member, kind) in known.difference(&now) {
            let name = cluster.name_of(*member);
            tracing::info!(%member, name, alarm = kind.name(), "the alarm was cleared");
        }
        known = now;
        tokio::time::sleep(INTERVAL).await;
    }
}

fn advice(member: MemberId, kind: AlarmKind) -> &'static str {
    match kind {
        _ if (member, kind) == MOVED => {
            "another cluster has taken over: stop this one, or run `kvctl migrate undo`"
        }
        AlarmKind::NoSpace => {
            "writes that add data are refused: compact history, delete keys or raise --quota-backend-bytes"
        }
        AlarmKind::Corrupt => "the members' states differ: see which with `kvctl endpoint hashkv`",
    }
}
