//! Findings about sick members, and why leadership has moved. Members report on each other, so a sick member need not
//! respond.

use std::collections::BTreeSet;

use super::{Finding, advice};
use crate::survey::{Row, View, name};
use crate::text;

/// The age up to which a handover is worth mentioning.
const HANDOVER_SECONDS_MAX: f64 = 3600.0;

/// The reasons that are faults: the name in the metrics, the meaning, and the remedy.
const CAUSES: [(&str, &str, &str); 6] = [
    (
        "disk_stalled",
        "its disk is stalled",
        "check its volume and the kernel's log; the member returns by itself once the disk responds",
    ),
    (
        "disk_slow",
        "its disk is at least ten times slower than another voter's",
        "check whether its volume is throttled, or another program writes to it",
    ),
    ("disk_full", "its disk is full or nearly full", "free space on its disk, or enlarge it"),
    (
        "unreachable",
        "other members cannot call it, although its own calls arrive",
        "check the firewall, proxy or port mapping in front of its peer port, and its peer URL in `kvctl member list`",
    ),
    (
        "cut_off",
        "it cannot call other members, although their calls arrive",
        "check its outgoing firewall rules, its DNS, and its peer certificate",
    ),
    (
        "diverged",
        "its state differs from the majority's",
        "read its log; it rebuilds its state by itself",
    ),
];

pub(super) fn findings(view: &View) -> Vec<Finding> {
    let known = || view.rows.iter().flat_map(|row| &row.state).map(|state| &state.leadership);
    let name_of = |id: &str| {
        let row = view.rows.iter().find(|row| format!("{:x}", row.id) == id);
        row.map_or_else(|| text::key(id.as_bytes()), name)
    };
    let sick: BTreeSet<_> = known().flat_map(|known| &known.sick).collect();
    let sick = sick.into_iter().filter_map(|(member, cause)| {
        let (meaning, remedy) = explain(cause)?;
        let finding = advice(format!("{} is sick: {meaning}", name_of(member)), remedy);
        // A slow member still serves, and counts for the quorum.
        Some(Finding { is_problem: cause != "disk_slow", ..finding })
    });
    let handovers = known().flat_map(|known| &known.handover);
    let last = handovers.min_by(|one, other| one.2.total_cmp(&other.2));
    let last =
        last.filter(|last| last.2 < HANDOVER_SECONDS_MAX).and_then(|(member, reason, age)| {
            let (meaning, remedy) = explain(reason)?;
            Some(advice(
                format!("leadership left {} {age:.0} s ago: {meaning}", name_of(member)),
                remedy,
            ))
        });
    sick.chain(last).collect()
}

/// Whether [`findings`] has a problem with this member. Its other symptoms then need no findings of their own.
pub(super) fn explains(view: &View, row: &Row) -> bool {
    let id = format!("{:x}", row.id);
    let states = view.rows.iter().flat_map(|row| &row.state);
    let mut sick = states.flat_map(|state| &state.leadership.sick);
    sick.any(|(member, cause)| *member == id && cause != "disk_slow" && explain(cause).is_some())
}

/// The meaning of a reason, and its remedy; `None` if it is no fault.
pub(super) fn explain(reason: &str) -> Option<(&'static str, &'static str)> {
    CAUSES.iter().find(|cause| cause.0 == reason).map(|(_, meaning, remedy)| (*meaning, *remedy))
}
