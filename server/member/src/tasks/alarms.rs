//! Logs when an alarm begins and when it ends, on every member.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kvd_core::command::AlarmKind;
use kvd_core::ids::MemberId;

use crate::migration::MOVED;
use crate::node::Node;
use crate::shutdown::Shutdown;

/// How often the alarms are checked.
const LOOK: Duration = Duration::from_secs(1);

/// Logs changes of the alarms until the member stops.
pub(crate) async fn tell(node: Arc<Node>, shutdown: Shutdown) {
    let mut known = BTreeSet::new();
    loop {
        let now: BTreeSet<_> = node.view().alarms().iter().copied().collect();
        for (member, kind) in now.difference(&known) {
            let name = node.name_of(*member);
            let advice = advice(*member, *kind);
            tracing::warn!(%member, name, alarm = kind.name(), advice, "alarm");
        }
        for (member, kind) in known.difference(&now) {
            let name = node.name_of(*member);
            tracing::info!(%member, name, alarm = kind.name(), "the alarm was cleared");
        }
        known = now;
        tokio::select! {
            () = tokio::time::sleep(LOOK) => {}
            () = shutdown.begun() => return,
        }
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
