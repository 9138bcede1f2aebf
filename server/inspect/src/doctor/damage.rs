//! Findings about stored values that are damaged or lost.

use super::{Finding, advice, problem};
use crate::survey::{View, name};

pub(super) fn findings(view: &View) -> Vec<Finding> {
    let (mut findings, mut lost) = (Vec::new(), 0.0_f64);
    for row in &view.rows {
        let Ok(damage) = row.state.as_ref().map(|state| state.damage) else { continue };
        lost = lost.max(damage.lost);
        if damage.blocks > 0.0 {
            findings.push(problem(
                format!(
                    "{} has damaged blocks that wait for a repair ({})",
                    name(row),
                    damage.blocks
                ),
                "start the members that are down; `kvctl endpoint damage --cluster` names the keys",
            ));
        }
        if damage.aside_bytes > 0.0 {
            let mib = (damage.aside_bytes / f64::from(1 << 20)).ceil();
            findings.push(advice(
                format!("{} keeps a state that it has replaced ({mib} MiB)", name(row)),
                "check that disk, and delete member/state-*.broken-* in its data directory; the member deletes it when it \
                 needs the space",
            ));
        }
        if damage.repaired > 0.0 {
            findings.push(advice(
                format!("{} has found damaged blocks on its disk ({})", name(row), damage.repaired),
                "check that disk, and replace it if the number grows",
            ));
        }
    }
    if lost > 0.0 {
        findings.push(problem(
            format!("no copy is left of some values ({lost})"),
            "`kvctl endpoint damage` names the keys; put or delete them, then compact",
        ));
    }
    findings
}
