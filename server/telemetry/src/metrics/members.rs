//! Figures of single members, labelled with the member's id in hex.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

type Label = [(&'static str, String); 1];

/// The member's id, and the name of an alarm or of a reason.
type NamedLabel = [(&'static str, String); 2];

/// Figures of single members.
#[derive(Debug, Default)]
pub struct MemberFigures {
    alarms: Family<NamedLabel, Gauge>,
    sick: Family<NamedLabel, Gauge>,
    handovers: Family<Label, Counter>,
    handover_age_seconds: Family<NamedLabel, Gauge<f64, AtomicU64>>,
    state_differs: Family<Label, Gauge>,
    reachable: Family<Label, Gauge>,
    lag: Family<Label, Gauge>,
    silent_seconds: Family<Label, Gauge<f64, AtomicU64>>,
    snapshot_bytes: Family<Label, Gauge>,
}

/// The progress of a follower, as the leader sees it.
#[derive(Clone, Debug, PartialEq)]
pub struct Follower {
    /// The follower's id in hex.
    pub member: String,
    /// Entries of the leader's log that the follower is not known to have.
    pub lag: i64,
    /// Seconds since its last answer; `None` if it never answered.
    pub silent_seconds: Option<f64>,
    /// Bytes sent of a snapshot in progress.
    pub snapshot_bytes: Option<i64>,
}

impl MemberFigures {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("kvd_alarm", "Active alarms, by member", self.alarms.clone());
        registry.register(
            "kvd_member_sick",
            "1 for each member whose disk or network is far worse than another voter's",
            self.sick.clone(),
        );
        registry.register(
            "kvd_leadership_handovers",
            "Times that a leader of this cluster handed leadership over, by its reason",
            self.handovers.clone(),
        );
        registry.register(
            "kvd_leadership_handover_age_seconds",
            "Seconds since the last handover, with the former leader and its reason",
            self.handover_age_seconds.clone(),
        );
        registry.register(
            "kvd_state_hash_diverged",
            "Whether a member's state is known here to differ from the majority's",
            self.state_differs.clone(),
        );
        registry.register(
            "kvd_member_reachable",
            "Whether another member responds to this one, from a distance that --election-timeout allows",
            self.reachable.clone(),
        );
        registry.register(
            "kvd_member_lag_entries",
            "On the leader: entries of its log that a member is not known to have",
            self.lag.clone(),
        );
        registry.register(
            "kvd_member_silent_seconds",
            "On the leader: seconds since a member's last response",
            self.silent_seconds.clone(),
        );
        registry.register(
            "kvd_member_snapshot_sent_bytes",
            "On the leader: bytes sent of a snapshot that a member is receiving",
            self.snapshot_bytes.clone(),
        );
    }

    /// Sets the active alarms: the id of the member and the name of the alarm.
    pub fn set_alarms(&self, alarms: impl Iterator<Item = (String, &'static str)>) {
        self.alarms.clear();
        for (member, alarm) in alarms {
            let label = [("member", member), ("alarm", alarm.to_owned())];
            self.alarms.get_or_create(&label).set(1);
        }
    }

    /// Sets the sick members: the id of each, and the cause.
    pub fn set_sick(&self, members: impl Iterator<Item = (String, &'static str)>) {
        self.sick.clear();
        for (member, cause) in members {
            self.sick.get_or_create(&[("member", member), ("cause", cause.to_owned())]).set(1);
        }
    }

    /// Sets the number of handovers for each reason, and the former leader, the reason and the age of the last one.
    pub fn set_handovers(
        &self,
        counts: impl Iterator<Item = (&'static str, u64)>,
        last: Option<(String, &'static str, Duration)>,
    ) {
        for (reason, count) in counts {
            let counter = self.handovers.get_or_create(&[("reason", reason.to_owned())]);
            counter.inner().store(count, Ordering::Relaxed);
        }
        self.handover_age_seconds.clear();
        if let Some((member, reason, age)) = last {
            let label = [("member", member), ("reason", reason.to_owned())];
            self.handover_age_seconds.get_or_create(&label).set(age.as_secs_f64());
        }
    }

    /// Sets for each member whether its state is known to differ from the majority's.
    pub fn set_state_differs(&self, members: impl Iterator<Item = (String, bool)>) {
        self.state_differs.clear();
        for (member, differs) in members {
            self.state_differs.get_or_create(&[("member", member)]).set(i64::from(differs));
        }
    }

    /// Sets for each other member whether this one reaches it.
    pub fn set_reachable(&self, members: impl Iterator<Item = (String, bool)>) {
        self.reachable.clear();
        for (member, is_reachable) in members {
            self.reachable.get_or_create(&[("member", member)]).set(i64::from(is_reachable));
        }
    }

    /// Sets the progress of the followers; none if this member is not the leader.
    pub fn set_followers(&self, followers: impl Iterator<Item = Follower>) {
        self.lag.clear();
        self.silent_seconds.clear();
        self.snapshot_bytes.clear();
        for follower in followers {
            let label = [("member", follower.member)];
            self.lag.get_or_create(&label).set(follower.lag);
            if let Some(seconds) = follower.silent_seconds {
                self.silent_seconds.get_or_create(&label).set(seconds);
            }
            if let Some(bytes) = follower.snapshot_bytes {
                self.snapshot_bytes.get_or_create(&label).set(bytes);
            }
        }
    }
}
