//! The flow of a request: the names by which clients take turns.

use kvd_net::Client;
use kvd_telemetry::ledger::directories;

/// Requests of one user, on one connection, for one kind of key. They keep their order in every queue.
///
/// The user and the kind are hashes. If two are equal by chance, their requests only share their turns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Flow(pub(super) [u64; 3]);

impl Flow {
    /// The requests of the members themselves.
    pub(crate) const OWN: Self = Self([u64::MAX, 0, 0]);

    /// The flow of a client's requests without a key. Unless a user is named, the client's certificate counts. All clients
    /// without either are one user.
    #[must_use]
    pub fn of(user: Option<&str>, client: Option<&Client>) -> Self {
        let name = user.or_else(|| client?.common_name.as_deref()).unwrap_or_default();
        Self([hash(name.as_bytes()), client.map_or(0, |client| client.connection.number), 0])
    }

    /// The flow of the same user and connection for this kind of key.
    #[must_use]
    pub fn of_kind(self, kind: Kind) -> Self {
        let [user, connection, _] = self.0;
        Self([user, connection, kind.0])
    }
}

/// The kind of a key. One kube-apiserver sends everything on one connection, and its leases must not wait for its events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Kind(u64);

impl Kind {
    /// The kind of requests without a key.
    pub(crate) const NONE: Self = Self(0);

    /// Keys are of one kind if their first two directories are the same.
    #[must_use]
    pub fn of(key: &[u8]) -> Self {
        Self(hash(directories(key).strip_suffix(b"/").unwrap_or_default()))
    }
}

/// A request as a queue sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Demand {
    pub(crate) flow: Flow,
    /// Its bytes, and an equivalent in bytes for its keys and for the call.
    pub(crate) cost: u64,
}

impl Demand {
    /// A request of the member itself.
    pub(crate) const OWN: Self = Self { flow: Flow::OWN, cost: 0 };
}

/// FNV-1a, which is the same in every run of the simulator.
fn hash(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_directories_name_the_kind_of_a_key() {
        let kinds: [&[&str]; 6] = [
            &["/registry/events/", "/registry/events/a", "/registry/events/b/c"],
            &["/registry/pods/a/b"],
            &["/registry/", "/registry/health", "/registry/events"],
            &["jobs/1", "jobs/2"],
            &["jobs/1/state", "jobs/1/owner"],
            &["", "/", "/a", "a", "b"],
        ];
        let keys =
            kinds.iter().enumerate().flat_map(|(at, keys)| keys.iter().map(move |it| (at, it)));
        for (one, first) in keys.clone() {
            for (other, second) in keys.clone() {
                let is_same = Kind::of(first.as_bytes()) == Kind::of(second.as_bytes());
                assert_eq!(is_same, one == other, "{first} {second}");
            }
        }
    }
}
