//! Figures of the traffic between members, labelled with the other member's id.

use std::time::Duration;

use kvd_core::ids::MemberId;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

type Label = [(&'static str, String); 1];

/// Figures of the traffic between members.
#[derive(Clone, Debug)]
pub struct PeerMeters {
    sent_bytes: Family<Label, Counter>,
    received_bytes: Family<Label, Counter>,
    failures: Family<Label, Counter>,
    round_trip_seconds: Family<Label, Histogram, fn() -> Histogram>,
}

/// Figures of the traffic with one member.
#[derive(Clone, Debug)]
pub struct Traffic {
    /// Bytes of messages and snapshots to it.
    pub sent: Counter,
    /// Bytes of messages and snapshots from it.
    pub received: Counter,
    /// Calls without an answer.
    pub failures: Counter,
    round_trip_seconds: Histogram,
}

impl Traffic {
    /// Records the round trip of a probe.
    pub fn answered(&self, took: Duration) {
        self.round_trip_seconds.observe(took.as_secs_f64());
    }
}

fn round_trips() -> Histogram {
    Histogram::new(exponential_buckets(0.0001, 2.0, 16))
}

impl Default for PeerMeters {
    fn default() -> Self {
        Self {
            sent_bytes: Family::default(),
            received_bytes: Family::default(),
            failures: Family::default(),
            round_trip_seconds: Family::new_with_constructor(round_trips as fn() -> Histogram),
        }
    }
}

impl PeerMeters {
    /// The figures of the traffic with this member.
    pub fn with(&self, member: MemberId) -> Traffic {
        let label = [("To", member.to_string())];
        Traffic {
            sent: self.sent_bytes.get_or_create(&label).clone(),
            received: self.received_bytes.get_or_create(&[("From", member.to_string())]).clone(),
            failures: self.failures.get_or_create(&label).clone(),
            round_trip_seconds: self.round_trip_seconds.get_or_create(&label).clone(),
        }
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "etcd_network_peer_sent_bytes",
            "Bytes of messages and snapshots sent to a member",
            self.sent_bytes.clone(),
        );
        registry.register(
            "etcd_network_peer_received_bytes",
            "Bytes of messages and snapshots received from a member",
            self.received_bytes.clone(),
        );
        registry.register(
            "etcd_network_peer_sent_failures",
            "Entries, heartbeats and probes that a member did not answer",
            self.failures.clone(),
        );
        registry.register(
            "etcd_network_peer_round_trip_time_seconds",
            "Seconds until a member answered a probe",
            self.round_trip_seconds.clone(),
        );
    }
}
