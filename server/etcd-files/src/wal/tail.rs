//! Finds the entries of a log that a database lacks.
//!
//! A log has more entries than count: a new leader replaces those that no majority had. So the log is read twice, first
//! to learn each index's term, then to apply the entries of these terms. This takes no memory for the entries.

use kvd_core::codec::DecodeError;
use kvd_core::ids::{Index, Term};

use super::log::{Entry, Record};

/// Maximum number of terms in the tail. etcd writes its database many times in a second, so there are few.
const TERMS_MAX: usize = 1 << 16;

/// The entries after those that the database has.
///
/// All of them count, whether the log says that they are committed or not. etcd writes that only with a later entry, so
/// a leader that was killed may have acknowledged all that its log has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tail {
    /// The last entry that the database has.
    applied: Index,
    /// The last entry of the tail; `applied` if there is none.
    last: Index,
    /// The first index of each term in the tail, in order.
    terms: Vec<(Index, Term)>,
    /// The last entry that the log names in any way.
    named: Index,
    /// The last entry that the log calls committed.
    committed: Index,
    has_requests: bool,
}

impl Tail {
    /// Begins with the last entry that the database has.
    #[must_use]
    pub fn after(applied: Index) -> Self {
        Self {
            applied,
            last: applied,
            terms: Vec::new(),
            named: Index(0),
            committed: Index(0),
            has_requests: false,
        }
    }

    /// Takes the next record of the log.
    pub fn take(&mut self, record: &Record) -> Result<(), DecodeError> {
        match record {
            Record::Entry(entry) => self.entry(entry),
            Record::Commit(index) => {
                self.committed = *index;
                Ok(())
            }
            // Another member's state arrived, and etcd stopped before that state became the database.
            Record::Snapshot(index) if *index > self.last => {
                Err(DecodeError::Contradiction("the database is older than the log"))
            }
            Record::Snapshot(index) => {
                self.named = self.named.max(*index);
                Ok(())
            }
            Record::Owner(..) | Record::Metadata | Record::Torn => Ok(()),
        }
    }

    fn entry(&mut self, entry: &Entry) -> Result<(), DecodeError> {
        self.named = entry.index;
        if entry.index <= self.applied {
            self.last = self.applied;
            self.terms.clear();
            return Ok(());
        }
        if entry.index.0 > self.last.0 + 1 {
            return Err(DecodeError::Contradiction("entries are missing"));
        }
        self.terms.truncate(self.terms.partition_point(|(first, _)| *first < entry.index));
        match self.terms.last().map(|(_, term)| *term) {
            Some(term) if term == entry.term => {}
            Some(term) if term > entry.term => {
                return Err(DecodeError::Contradiction("an entry has an earlier term"));
            }
            _ if self.terms.len() == TERMS_MAX => {
                return Err(DecodeError::Contradiction("too many terms"));
            }
            _ => self.terms.push((entry.index, entry.term)),
        }
        self.last = entry.index;
        self.has_requests |= entry.request.is_some();
        Ok(())
    }

    /// Call it after the last record. Checks that the log has every entry that it or the database names.
    pub fn check(&self) -> Result<(), DecodeError> {
        if self.named < self.applied || self.last < self.committed {
            return Err(DecodeError::Contradiction("its last entries are missing"));
        }
        Ok(())
    }

    /// Whether the tail may have requests.
    #[must_use]
    pub fn has_requests(&self) -> bool {
        self.has_requests
    }

    /// Whether the entry is in the tail, and was not replaced. The log can have it more than once.
    #[must_use]
    pub fn has(&self, entry: &Entry) -> bool {
        self.term_at(entry.index) == Some(entry.term)
    }

    /// The last entry of the tail that the log calls committed.
    #[must_use]
    pub fn committed(&self) -> Option<(Term, Index)> {
        Some((self.term_at(self.committed)?, self.committed))
    }

    fn term_at(&self, index: Index) -> Option<Term> {
        let terms = self.terms.partition_point(|(first, _)| *first <= index);
        terms.checked_sub(1).filter(|_| index <= self.last).map(|at| self.terms[at].1)
    }
}
