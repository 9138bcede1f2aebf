//! Applies the entries of etcd's log to the state that its database has.
//!
//! Each request becomes a command of our own. Only the decision about users' rights is made here, because it must be
//! the one that etcd made: a write that etcd acknowledged is never refused now. If that decision
//! cannot be known, the replay stops.

use std::sync::Arc;

use kvd_core::auth::{Need, of_command};
use kvd_core::checkpoint::{CheckpointStore, StoreError};
use kvd_core::codec::{self, counter};
use kvd_core::command::{self, Actor, ClusterVersion, Command, Proposal};
use kvd_core::ids::{LogId, MemberId};
use kvd_core::outcome::Fatal;
use kvd_core::range::KeyRange;
use kvd_core::snapshot::Capture;
use kvd_core::state::{Options, State};
use kvd_core::view::View;

use super::log::Entry;
use super::release::{Checks, Release};
use super::request::{self, Request};

/// Bytes of changes after which they move from memory to the store.
const CHECKPOINT_BYTES: u64 = 32 << 20;

/// A state that follows etcd's log.
pub struct Replay {
    store: Arc<dyn CheckpointStore>,
    state: State,
    /// The old cluster's version, from which the rules about rights follow.
    version: Option<ClusterVersion>,
    /// The release that wrote the log, if the operator has named it.
    release: Option<Release>,
}

impl Replay {
    /// Begins with a store that has the database's state. `version` is the old cluster's.
    pub fn new(
        store: Arc<dyn CheckpointStore>,
        version: Option<ClusterVersion>,
    ) -> Result<Self, Fatal> {
        let state = State::open(Arc::clone(&store), Options::DEFAULT)?;
        Ok(Self { store, state, version, release: None })
    }

    /// Decides as this release does where the patch releases of the cluster's version disagree.
    #[must_use]
    pub fn written_by(self, release: Option<Release>) -> Self {
        Self { release, ..self }
    }

    /// Applies the next entry. Ignores an entry that was applied before.
    pub fn apply(&mut self, entry: Entry) -> Result<(), Fatal> {
        let before = self.state.applied().index;
        if entry.index <= before {
            return Ok(());
        }
        let log_id = LogId { term: entry.term, node: MemberId(0), index: entry.index };
        if entry.index.0 != before.0 + 1 {
            return Err(Fatal::Entry {
                at: log_id,
                reason: format!("it does not follow {before}"),
            });
        }
        let request = entry.request.map(request::decode).transpose();
        let request =
            request.map_err(|error| Fatal::Entry { at: log_id, reason: error.to_string() })?;
        let revision = self.state.view().revision();
        let dispute = request.as_ref().and_then(|request| self.dispute(request));
        let command = request.and_then(|request| self.command(request));
        let proposal = command.map(|command| codec::encode_proposal(&Proposal::internal(command)));
        self.follow(&command::Entry { log_id, proposal, membership: None })?;
        match dispute {
            // A transaction that writes nothing gives the same state either way.
            Some(reason) if self.state.view().revision() != revision => {
                Err(Fatal::Entry { at: log_id, reason })
            }
            _ => Ok(()),
        }
    }

    /// Applies the next entry of a log of ours.
    pub fn follow(&mut self, entry: &command::Entry) -> Result<(), Fatal> {
        let at = entry.log_id;
        let counters = counter("index", at.index.0).and(counter("term", at.term.0));
        counters.map_err(|error| Fatal::Entry { at, reason: error.to_string() })?;
        self.state.apply(entry, false)?;
        self.state.publish();
        if self.state.unsealed_bytes() >= CHECKPOINT_BYTES {
            let checkpoint = self.state.checkpoint();
            self.store.commit(&checkpoint).map_err(StoreError::into_fatal)?;
            self.state.checkpointed(&checkpoint.meta);
        }
        Ok(())
    }

    /// The state after the last entry.
    #[must_use]
    pub fn view(&self) -> View {
        self.state.view()
    }

    /// The same, to be sent.
    #[must_use]
    pub fn capture(&self) -> Capture {
        self.state.capture()
    }

    /// Explains the problem if some releases that may have written the log permit the request, and others refuse it.
    fn dispute(&self, Request { actor, command }: &Request) -> Option<String> {
        let (view, command) = (self.state.view(), command.as_ref()?);
        let is_disputed = self.release.is_none()
            && !permits(&view, actor, command, Checks::Whole)
            && permits(&view, actor, command, self.checks());
        is_disputed.then(|| {
            format!(
                "the patch releases of etcd disagree about this transaction of the user {:?}: those from 3.5.28 and \
                 3.6.9 on check more permissions and may have refused it, earlier ones applied it, and the log does \
                 not say; write the version of the etcd that ran here, such as 3.5.21, into a file named {} in its \
                 data directory, and try again",
                actor.user,
                Release::FILE
            )
        })
    }

    /// The checks of the release that wrote the log; the fewest possible ones if it is unknown.
    fn checks(&self) -> Checks {
        self.release.map_or(Checks::least(self.version), Release::checks)
    }

    /// The command of a request; `None` if it changes nothing, or if etcd refuses it.
    fn command(&mut self, Request { actor, command }: Request) -> Option<Command> {
        let view = self.state.view();
        let mut command = command.filter(|it| permits(&view, &actor, it, self.checks()))?;
        match &mut command {
            // The new cluster has a version of its own.
            Command::ClusterVersion(version) => {
                self.version = Some(*version);
                return None;
            }
            Command::LeaseRemaining(remaining) => {
                for lease in &mut remaining.leases {
                    let terms = view.lease_terms(lease.id);
                    lease.granted_at = terms.map_or(lease.granted_at, |terms| terms.granted_at);
                }
            }
            _ => {}
        }
        Some(command)
    }
}

/// Whether an etcd with these checks lets the user do this. It asks for fewer rights than we do.
fn permits(view: &View, actor: &Actor, command: &Command, checks: Checks) -> bool {
    let permits = |needs: &[Need]| view.auth().permits(actor, needs).is_ok();
    let keys_of = |id| view.lease(id).map_or_else(Vec::new, |lease| lease.keys);
    match command {
        _ if !view.auth().enabled => true,
        Command::Txn(txn) => permits(&of_command(&Command::Txn(checks.part_of(txn)), &keys_of)),
        Command::Put(_) | Command::DeleteRange(_) | Command::Auth(_) => {
            permits(&of_command(command, &keys_of))
        }
        Command::LeaseRevoke(revoke) => {
            let write = |key| Need::Write(KeyRange::Key(key));
            let needs: Vec<Need> = keys_of(revoke.id).into_iter().map(write).collect();
            permits(&[Need::Root]) || permits(&needs)
        }
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use kvd_core::checkpoint::mem::MemStore;
    use kvd_core::ids::{Index, LeaseId, Term};
    use kvd_core::limits::TXN_DEPTH_MAX;

    use super::*;
    use crate::wal::Message;

    /// A log whose requests have this user and this revision of users and roles.
    struct Log {
        replay: Replay,
        user: (&'static str, u64),
    }

    impl Log {
        fn new() -> Self {
            let store = Arc::new(MemStore::new());
            let replay = Replay::new(store, None).unwrap();
            Self { replay, user: ("", 0) }
        }

        /// Applies the request with this number, and returns whether it wrote a key.
        fn apply(&mut self, kind: u32, request: &Message) -> bool {
            self.try_apply(kind, request).unwrap()
        }

        fn try_apply(&mut self, kind: u32, request: &Message) -> Result<bool, Fatal> {
            let (name, revision) = self.user;
            let header = Message::default().bytes(2, name.as_bytes()).number(3, revision);
            let request = Message::default().number(1, 7).bytes(kind, &request.0);
            let request = Some(request.bytes(100, &header.0).0.into());
            let before = self.replay.view();
            let index = Index(before.at().index.0 + 1);
            self.replay.apply(Entry { index, term: Term(1), request, change: None })?;
            Ok(self.replay.view().revision() > before.revision())
        }

        /// Turns authentication on. `alice` may write the key `a`.
        fn with_users() -> Self {
            let mut log = Self::new();
            let text = |field: u32, text: &str| Message::default().bytes(field, text.as_bytes());
            let permission = text(2, "a").number(1, 1);
            for (kind, request) in [
                (1100, text(1, "root").bytes(4, b"cHc=")),
                (1100, text(1, "alice").bytes(4, b"cHc=")),
                (1104, text(1, "root").bytes(2, b"root")),
                (1200, text(1, "role")),
                (1203, text(1, "role").bytes(2, &permission.0)),
                (1104, text(1, "alice").bytes(2, b"role")),
                (1000, Message::default()),
            ] {
                log.apply(kind, &request);
            }
            let auth = Arc::clone(log.replay.view().auth());
            assert!(auth.enabled && auth.user("alice").unwrap().password.as_deref() == Some("pw"));
            log.user = ("alice", auth.revision);
            log
        }
    }

    fn put(key: &str) -> Message {
        Message::default().bytes(1, key.as_bytes()).bytes(2, b"value")
    }

    fn txn_with(op: u32, request: &Message) -> Message {
        Message::default().bytes(2, &Message::default().bytes(op, &request.0).0)
    }

    #[test]
    fn rights_are_checked_as_the_release_did() {
        for (version, release, checks) in [
            ("3.5.0", "3.5.27", Checks::Outermost),
            ("3.5.0", "v3.5.28\n", Checks::Nested),
            ("3.5.0", "3.5.30-0", Checks::Whole),
            ("3.6.0", "3.6.8", Checks::Outermost),
            ("3.6.0", "3.6.10", Checks::Nested),
            ("3.6.0", "3.6.11", Checks::Whole),
            ("3.7.0", "", Checks::Whole),
        ] {
            let mut log = Log::with_users();
            log.replay.release = Release::parse(release);
            log.apply(1300, &Message::default().bytes(1, version.as_bytes()));
            assert!(log.apply(4, &put("a")) && !log.apply(4, &put("b")));
            assert!(
                log.apply(6, &txn_with(2, &put("a"))) && !log.apply(6, &txn_with(2, &put("b")))
            );
            let nested = txn_with(4, &txn_with(2, &put("b")));
            assert_eq!(log.apply(6, &nested), checks < Checks::Nested, "{release}");
            let reads = put("a").number(4, 1);
            assert_eq!(log.apply(6, &txn_with(2, &reads)), checks < Checks::Whole, "{release}");
            log.user.1 -= 1;
            assert!(!log.apply(4, &put("a")), "rights have changed since");
        }
    }

    #[test]
    fn a_write_about_which_releases_disagree_is_not_guessed() {
        for version in ["3.5.0", "3.6.0"] {
            let mut log = Log::with_users();
            log.apply(1300, &Message::default().bytes(1, version.as_bytes()));
            assert!(log.apply(6, &txn_with(4, &txn_with(2, &put("a")))), "all permit it");
            assert!(!log.apply(6, &txn_with(2, &put("b"))), "all refuse it");
            let deletes = txn_with(4, &txn_with(3, &Message::default().bytes(1, b"absent")));
            assert!(!log.apply(6, &deletes), "it changes nothing");
            for txn in [txn_with(4, &txn_with(2, &put("b"))), txn_with(2, &put("a").number(4, 1))] {
                let refused = log.try_apply(6, &txn).unwrap_err().to_string();
                assert!(refused.contains("alice") && refused.contains(Release::FILE), "{refused}");
            }
        }
    }

    /// prost alone would refuse far fewer levels than etcd accepts.
    #[test]
    fn transactions_are_nested_as_deep_as_in_etcd() {
        let nested = |depth| (1..depth).fold(txn_with(2, &put("a")), |txn, _| txn_with(4, &txn));
        assert!(Log::new().apply(6, &nested(TXN_DEPTH_MAX)));
        let refused = Log::new().try_apply(6, &nested(TXN_DEPTH_MAX + 1)).unwrap_err();
        assert!(refused.to_string().contains("nested too deep"), "{refused}");
    }

    /// Without a user, a lease can be granted, and ended if no key hangs on it.
    #[test]
    fn leases_need_few_rights() {
        let mut log = Log::with_users();
        let alice = std::mem::take(&mut log.user);
        for id in [3, 4] {
            log.apply(8, &Message::default().number(1, 1).number(2, id));
        }
        assert_eq!(log.replay.view().lease_terms(LeaseId(3)).unwrap().ttl_seconds, 2);
        log.user = alice;
        assert!(log.apply(4, &put("a").number(3, 4)));
        log.user = ("", 0);
        for id in [3, 4] {
            log.apply(9, &Message::default().number(1, id));
        }
        let left = log.replay.view().leases();
        assert_eq!(left.into_iter().map(|(id, _)| id).collect::<Vec<_>>(), [LeaseId(4)]);
    }

    #[test]
    fn remaining_times_are_recorded_and_deleted() {
        let mut log = Log::new();
        log.apply(8, &Message::default().number(1, 60).number(2, 3));
        for seconds in [40, 0] {
            let lease = Message::default().number(1, 3).number(2, seconds);
            log.apply(11, &Message::default().bytes(1, &lease.0));
            let terms = log.replay.view().lease_terms(LeaseId(3)).unwrap();
            assert_eq!(terms.remaining_seconds.cast_unsigned(), seconds);
        }
    }

    #[test]
    fn an_alarm_refuses_what_comes_after_it() {
        let mut log = Log::new();
        let alarm = |action| Message::default().number(1, action).number(2, 9).number(3, 1);
        assert!(log.apply(4, &put("a")));
        log.apply(10, &alarm(1));
        assert!(!log.apply(4, &put("a")));
        log.apply(10, &alarm(2));
        assert!(log.apply(4, &put("a")));
    }

    /// A restore adds to the index and the term.
    #[test]
    fn an_entry_whose_counters_could_overflow_is_refused() {
        for (index, term) in [(u64::MAX, 1), (1, u64::MAX)] {
            let log_id = LogId { index: Index(index), term: Term(term), node: MemberId(0) };
            let entry = command::Entry { log_id, proposal: None, membership: None };
            let refused = Log::new().replay.follow(&entry).unwrap_err();
            assert!(refused.to_string().contains("above the limit"), "{refused}");
        }
    }

    #[test]
    fn unknown_requests_are_errors() {
        let mut log = Log::new();
        // A member's report about itself, and a request of the earlier API.
        assert!(!log.apply(1301, &Message::default()) && !log.apply(2, &put("a")));
        let request = Some(Message::default().bytes(1400, &[]).0.into());
        let refused =
            log.replay.apply(Entry { index: Index(3), term: Term(1), request, change: None });
        assert!(matches!(refused, Err(Fatal::Entry { .. })), "{refused:?}");
    }
}
