//! Figures of the quotas of prefixes and users, labelled with `scope`, which is `prefix` or `user`, and `name`.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The quota's scope and name, and the resource or reason.
type Labels = [(&'static str, String); 3];

/// Figures of all quotas.
#[derive(Debug, Default)]
pub struct QuotaFigures {
    used: Family<Labels, Gauge>,
    limit: Family<Labels, Gauge>,
    refused: Family<Labels, Counter>,
}

/// The figures of one quota.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaRow {
    /// `prefix` or `user`.
    pub scope: &'static str,
    /// The prefix, or the user's name.
    pub name: String,
    /// The usage by resource.
    pub used: [(&'static str, u64); 2],
    /// The limit by resource; `None` if there is none.
    pub limits: [(&'static str, Option<u64>); 3],
    /// The refused writes by reason.
    pub refused: [(&'static str, u64); 2],
}

impl QuotaFigures {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help =
            "Bytes with history, and keys, that count against the quota of a prefix or a user";
        registry.register("kvd_quota_used", help, self.used.clone());
        let help = "Limits of the quota of a prefix or a user: bytes, keys, and writes a second";
        registry.register("kvd_quota_limit", help, self.limit.clone());
        let help = "Writes that the quota of a prefix or a user has refused on this member";
        registry.register("kvd_quota_refused", help, self.refused.clone());
    }

    /// Replaces all figures.
    pub fn set(&self, rows: impl Iterator<Item = QuotaRow>) {
        self.used.clear();
        self.limit.clear();
        self.refused.clear();
        let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        for QuotaRow { scope, name, used, limits, refused } in rows {
            let labels = |label, value: &str| -> Labels {
                [("scope", scope.to_owned()), ("name", name.clone()), (label, value.to_owned())]
            };
            for (resource, used) in used {
                self.used.get_or_create(&labels("resource", resource)).set(signed(used));
            }
            for (resource, limit) in limits {
                if let Some(limit) = limit {
                    self.limit.get_or_create(&labels("resource", resource)).set(signed(limit));
                }
            }
            for (reason, count) in refused {
                self.refused.get_or_create(&labels("reason", reason)).inc_by(count);
            }
        }
    }
}
