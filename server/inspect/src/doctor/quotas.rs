//! Findings about the quotas of prefixes and users.

use kvd_proto::quota::{Quota, QuotaListReply};

use super::{Finding, advice, problem};
use crate::quota::{named, setting};

/// Part of a limit from which a quota is nearly full, in percent.
const NEARLY_FULL: u128 = 80;

/// Part from which it counts as full. Bytes rarely reach their limit, because the write that would pass it is refused.
const FULL: u128 = 95;

/// The quotas that are full, or nearly full.
#[must_use]
pub fn quotas(reply: &QuotaListReply) -> Vec<Finding> {
    reply.quotas.iter().flat_map(findings).collect()
}

fn findings(quota: &Quota) -> impl Iterator<Item = Finding> {
    let limits = quota.limits.unwrap_or_default();
    let name = named(&quota.scope.clone().unwrap_or_default());
    let resources = [
        (
            "bytes",
            quota.used_bytes,
            limits.bytes,
            "delete keys, and wait for the next compaction or run one",
        ),
        ("keys", quota.used_keys, limits.keys, "delete keys"),
    ];
    resources.into_iter().filter_map(move |(what, used, limit, remedy)| {
        // A limit of zero is meant to refuse everything.
        let percent = (100 * u128::from(used)).checked_div(limit?.into())?;
        let kind = if percent >= FULL { problem } else { advice };
        let higher = format!("--{what} {}", used.max(limit?).saturating_mul(2));
        // A backtick in the name would end the command early.
        let raise = quota.scope.as_ref().and_then(|it| setting(it.of.as_ref()?, &higher));
        let raise = raise.filter(|it| !it.contains('`'));
        let raise = raise.map(|it| format!(" with `{it}`")).unwrap_or_default();
        (percent >= NEARLY_FULL).then(|| {
            kind(
                format!("the quota for {name} has used {percent} % of its {what}"),
                format!("{remedy}, or raise the limit{raise}"),
            )
        })
    })
}

#[cfg(test)]
mod tests {
    use kvd_proto::quota::Limits;

    use super::*;

    #[test]
    fn a_quota_is_advice_before_it_is_a_problem() {
        for (used_keys, keys, expected) in [
            (79, Some(100), None),
            (80, Some(100), Some(false)),
            (95, Some(100), Some(true)),
            (500, Some(100), Some(true)),
            (500, Some(0), None),
            (500, None, None),
        ] {
            let limits = Some(Limits { keys, ..Limits::default() });
            let quota = Quota { used_keys, limits, ..Quota::default() };
            let found = findings(&quota).next().map(|finding| finding.is_problem);
            assert_eq!(found, expected, "{quota:?}");
        }
    }
}
