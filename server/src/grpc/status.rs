//! The gRPC code and text of each error.
//!
//! Clients compare the texts, so etcd's errors have exactly etcd's texts here. By the code, clients decide whether to
//! try again.

use std::borrow::Cow;

use kvd_core::auth::AuthError;
use kvd_core::limits::QUOTAS_MAX;
use kvd_core::outcome::Rejection;
use kvd_proto::proxy::NOT_SENT;
use kvd_proto::unready;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use kvd_member::error::{RequestError, Unavailable};
use kvd_member::health::Sickness;

use crate::credentials::Unidentified;

/// An error as gRPC status.
pub(crate) fn status(error: RequestError) -> Status {
    match error {
        RequestError::Rejected(rejection) => rejected(rejection),
        RequestError::Excess(excess) => Status::invalid_argument(format!("kvd: {excess}")),
        RequestError::Unavailable(reason) => unavailable(reason),
    }
}

/// Whether a request was refused because of the load or a rate limit.
pub(crate) fn is_too_many_requests(status: &Status) -> bool {
    let (code, text) = unavailability(Unavailable::TooManyRequests);
    status.code() == code && status.message() == text
}

/// A rejection as gRPC status.
pub(crate) fn rejected(rejection: Rejection) -> Status {
    let (code, text) = self::rejection(&rejection);
    Status::new(code, text)
}

/// The reason why this member cannot serve a request, as gRPC status.
pub(crate) fn unavailable(reason: Unavailable) -> Status {
    let (code, text) = unavailability(reason);
    Status::new(code, text)
}

/// The error of a call that did not pass the door. If another member can serve it, it has the text after which etcd's
/// client for Go, and ours, send even a write again.
pub(super) fn not_admitted(error: RequestError, may_write: bool) -> Status {
    match error {
        RequestError::Unavailable(cause @ Unavailable::Diverged) if may_write => {
            Status::with_metadata(Code::Unavailable, NOT_SENT, with_cause(cause))
        }
        RequestError::Unavailable(cause @ (Unavailable::Sick(_) | Unavailable::NoStateYet)) => {
            Status::with_metadata(Code::Unavailable, NOT_SENT, with_cause(cause))
        }
        other => status(other),
    }
}

/// The error of a call that a sick member has given up. It has etcd's text for an unknown outcome.
pub(super) fn given_up(cause: Sickness) -> Status {
    let (code, text) = unavailability(Unavailable::Timeout);
    Status::with_metadata(code, text, with_cause(Unavailable::Sick(cause)))
}

/// Metadata that says why this member does not serve.
pub(crate) fn with_cause(cause: Unavailable) -> MetadataMap {
    let mut metadata = MetadataMap::new();
    if let Ok(cause) = cause.to_string().parse() {
        metadata.insert(unready::CAUSE, cause);
    }
    metadata
}

/// The answer to a client whose user is not known.
pub(crate) fn unidentified(reason: Unidentified) -> Status {
    let (code, text) = match reason {
        Unidentified::Request(error) => return status(error),
        Unidentified::Off => {
            (Code::FailedPrecondition, "etcdserver: authentication is not enabled")
        }
        Unidentified::Token => (Code::Unauthenticated, "etcdserver: invalid auth token"),
        Unidentified::Password => (
            Code::InvalidArgument,
            "etcdserver: authentication failed, invalid user ID or password",
        ),
        // As in etcd, where this comes from another package.
        Unidentified::NoPassword => {
            (Code::Unknown, "auth: authentication failed, password was given for no password user")
        }
        Unidentified::PasswordTooLong => {
            (Code::Unknown, "bcrypt: password length exceeds 72 bytes")
        }
        Unidentified::TooMany => (
            Code::ResourceExhausted,
            "kvd: too many logins failed or wait: try again in a few seconds",
        ),
        Unidentified::Proxy => return Status::permission_denied(format!("kvd: {reason}")),
        Unidentified::NoSecret => return Status::unavailable(format!("kvd: {reason}")),
        Unidentified::NoKey => (
            Code::FailedPrecondition,
            "kvd: this member has no private key to sign tokens with: log in at another one",
        ),
    };
    Status::new(code, text)
}

/// An error as etcd's Lock and Election services send it: the bare text with the code `Unknown`. Deadlines and
/// cancelled calls keep gRPC's own codes.
pub(crate) fn plain(status: Status) -> Status {
    match status.code() {
        Code::DeadlineExceeded | Code::Cancelled => status,
        _ => Status::unknown(status.message()),
    }
}

/// The log returned the answer to another kind of command. Only a broken member does that, or a client that uses a
/// request id twice.
pub(crate) fn wrong_answer() -> Status {
    Status::internal("the log's answer belongs to another kind of request")
}

fn rejection(rejection: &Rejection) -> (Code, Cow<'static, str>) {
    use Code::{DataLoss, FailedPrecondition, InvalidArgument, NotFound, OutOfRange};
    let (code, text) = match rejection {
        Rejection::EmptyKey => (InvalidArgument, "etcdserver: key is not provided"),
        Rejection::KeyNotFound => (InvalidArgument, "etcdserver: key not found"),
        Rejection::ValueProvided => (InvalidArgument, "etcdserver: value is provided"),
        Rejection::LeaseProvided => (InvalidArgument, "etcdserver: lease is provided"),
        Rejection::TooManyOperations => {
            (InvalidArgument, "etcdserver: too many operations in txn request")
        }
        Rejection::DuplicateKey => {
            (InvalidArgument, "etcdserver: duplicate key given in txn request")
        }
        Rejection::InvalidSortOption => (InvalidArgument, "etcdserver: invalid sort option"),
        Rejection::Compacted => {
            (OutOfRange, "etcdserver: mvcc: required revision has been compacted")
        }
        Rejection::FutureRevision => {
            (OutOfRange, "etcdserver: mvcc: required revision is a future revision")
        }
        Rejection::LeaseNotFound => (NotFound, "etcdserver: requested lease not found"),
        Rejection::LeaseExists => (FailedPrecondition, "etcdserver: lease already exists"),
        Rejection::LeaseTtlTooLarge => (OutOfRange, "etcdserver: too large lease TTL"),
        Rejection::NoSpace | Rejection::QuotaFull(_) => NO_SPACE,
        Rejection::QuotaNotFound => (NotFound, "kvd: there is no such quota"),
        Rejection::TooManyQuotas => {
            let text = format!("kvd: a cluster can have {QUOTAS_MAX} quotas");
            return (FailedPrecondition, Cow::Owned(text));
        }
        Rejection::NotDecompressed => (Code::Unavailable, "kvd: a value cannot be decompressed"),
        Rejection::Lost(lost) => return (DataLoss, Cow::Owned(format!("kvd: {lost}"))),
        Rejection::Corrupt => (DataLoss, "etcdserver: corrupt cluster"),
        Rejection::RequestTooLarge => (InvalidArgument, "etcdserver: request is too large"),
        Rejection::MemberNotFound => (NotFound, "etcdserver: member not found"),
        Rejection::MemberExists => (FailedPrecondition, "etcdserver: member ID already exist"),
        Rejection::PeerUrlsExist => (FailedPrecondition, "etcdserver: Peer URLs already exists"),
        Rejection::BadMemberUrls => (InvalidArgument, "etcdserver: given member URLs are invalid"),
        Rejection::TooManyLearners => {
            (FailedPrecondition, "etcdserver: too many learner members in cluster")
        }
        Rejection::NotLearner => {
            (FailedPrecondition, "etcdserver: can only promote a learner member")
        }
        Rejection::LearnerNotReady => (
            FailedPrecondition,
            "etcdserver: can only promote a learner member which is in sync with leader",
        ),
        // etcd declares FailedPrecondition for it, but sends Unknown.
        Rejection::NotEnoughStarted => {
            (Code::Unknown, "etcdserver: re-configuration failed due to not enough started members")
        }
        // etcd has no such error: its gRPC library refuses to send the answer.
        Rejection::AnswerTooLarge => (
            Code::ResourceExhausted,
            "kvd: the answer is larger than a message may be (2 GiB), or than --max-response-bytes allows for a sorted range or a lease's keys; ask for fewer keys at once, or use RangeStream",
        ),
        // etcd has no such error: it applies nothing else until the transaction ends.
        Rejection::TooMuchWork => (
            Code::ResourceExhausted,
            "kvd: the transaction would read more than 4 million keys, or compare, sort or copy more than 64 MiB of values; split it",
        ),
        // The next three errors are ours: etcd has no request ids.
        Rejection::RequestOutsideWindow => {
            (FailedPrecondition, "kvd: request id is outside the window of its session")
        }
        Rejection::SessionUnknown => {
            (FailedPrecondition, "kvd: session of the request id is not known")
        }
        Rejection::AnswerNotKept { revision } => {
            let text = "kvd: request was applied at revision";
            let text = format!("{text} {revision}, its answer was not kept");
            return (FailedPrecondition, Cow::Owned(text));
        }
        Rejection::Auth(error) => auth(*error),
    };
    (code, Cow::Borrowed(text))
}

fn auth(error: AuthError) -> (Code, &'static str) {
    use Code::{FailedPrecondition, InvalidArgument};
    match error {
        AuthError::UserEmpty => (InvalidArgument, "etcdserver: user name is empty"),
        AuthError::UserExists => (FailedPrecondition, "etcdserver: user name already exists"),
        AuthError::UserNotFound => (FailedPrecondition, "etcdserver: user name not found"),
        AuthError::RoleEmpty => (InvalidArgument, "etcdserver: role name is empty"),
        AuthError::RoleExists => (FailedPrecondition, "etcdserver: role name already exists"),
        AuthError::RoleNotFound => (FailedPrecondition, "etcdserver: role name not found"),
        AuthError::RoleNotGranted => {
            (FailedPrecondition, "etcdserver: role is not granted to the user")
        }
        AuthError::PermissionNotGranted => {
            (FailedPrecondition, "etcdserver: permission is not granted to the role")
        }
        AuthError::PermissionNotGiven => (InvalidArgument, "etcdserver: permission not given"),
        AuthError::PermissionDenied => (Code::PermissionDenied, "etcdserver: permission denied"),
        AuthError::InvalidManagement => (InvalidArgument, "etcdserver: invalid auth management"),
        AuthError::OldRevision => (InvalidArgument, "etcdserver: revision of auth store is old"),
        AuthError::RootUserMissing => (FailedPrecondition, "etcdserver: root user does not exist"),
        AuthError::RootRoleMissing => {
            (FailedPrecondition, "etcdserver: root user does not have root role")
        }
    }
}

/// For the alarm, all quotas and a full device.
const NO_SPACE: (Code, &str) =
    (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded");

/// Our own text: etcd has none for a single member that knows that its state is wrong.
const DIVERGED: &str = "kvd: the state of this member differs from the majority's and is being replaced; ask another member";

fn unavailability(unavailable: Unavailable) -> (Code, Cow<'static, str>) {
    let (code, text) = match unavailable {
        Unavailable::Sick(_) | Unavailable::NoStateYet => {
            let text = format!("{}{unavailable}; ask another member", unready::PREFIX);
            return (Code::Unavailable, Cow::Owned(text));
        }
        Unavailable::NoLeader => (Code::Unavailable, "etcdserver: no leader"),
        Unavailable::LeaderChanged => (Code::Unavailable, "etcdserver: leader changed"),
        Unavailable::Timeout => (Code::Unavailable, "etcdserver: request timed out"),
        Unavailable::TimeoutLeaderFail => (
            Code::Unavailable,
            "etcdserver: request timed out, possibly due to previous leader failure",
        ),
        Unavailable::TimeoutApplied => (
            Code::Unavailable,
            "etcdserver: request timed out, waiting for the applied index took too long",
        ),
        Unavailable::TimeoutConnectionLost => {
            (Code::Unavailable, "etcdserver: request timed out, possibly due to connection lost")
        }
        // Without etcd's prefix, because etcd sends the text of the call's context in Go.
        Unavailable::DeadlineExceeded => (Code::DeadlineExceeded, "context deadline exceeded"),
        // etcd declares ResourceExhausted for it, but sends Unknown.
        Unavailable::TooManyRequests => (Code::Unknown, "etcdserver: too many requests"),
        Unavailable::Stopped => (Code::Unavailable, "etcdserver: server stopped"),
        Unavailable::Learner => {
            (Code::FailedPrecondition, "etcdserver: rpc not supported for learner")
        }
        Unavailable::NoSpace => NO_SPACE,
        Unavailable::Unhealthy => (Code::Unavailable, "etcdserver: unhealthy cluster"),
        Unavailable::Diverged => (Code::Unavailable, DIVERGED),
        // With the code Unavailable, etcd's clients would resume their watches forever without reporting an error.
        Unavailable::Moved => (
            Code::FailedPrecondition,
            "kvd: another cluster has taken over by `kvctl migrate switch`; use its addresses",
        ),
        // The next three errors are ours: in etcd, a snapshot can keep old data in the database without limit.
        Unavailable::TooManyBackups => (
            Code::ResourceExhausted,
            "kvd: too many clients wait for a snapshot of this member; try again later, or ask another member",
        ),
        Unavailable::BackupTooSlow => (
            Code::Aborted,
            "kvd: the snapshot was read slower than 4 MiB a second, and compaction must free space on this member",
        ),
        Unavailable::Damaged => (
            Code::Unavailable,
            "kvd: a stored value is damaged, and no member that responds has a copy: see `kvctl endpoint damage`",
        ),
        Unavailable::BackupStalled => (
            Code::Aborted,
            "kvd: the snapshot was not read for a minute, and other clients wait for theirs",
        ),
    };
    (code, Cow::Borrowed(text))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use kvd_core::ids::{QuotaId, Revision};

    use super::*;

    /// Every variant of an enum. It does not compile if one is missing.
    macro_rules! every {
        ($kind:ident: $($variant:ident $(($inner:expr))? $({ $field:ident: $value:expr })?),* $(,)?) => {{
            let _complete = |kind: &$kind| match kind { $($kind::$variant { .. } => {})* };
            [$($kind::$variant $(($inner))? $({ $field: $value })?),*]
        }};
    }

    fn rejections() -> impl Iterator<Item = Rejection> {
        let every = every!(Rejection:
            EmptyKey, KeyNotFound, ValueProvided, LeaseProvided, TooManyOperations, DuplicateKey, InvalidSortOption,
            Compacted, FutureRevision, LeaseNotFound, LeaseExists, LeaseTtlTooLarge, NoSpace, Corrupt, RequestTooLarge,
            MemberNotFound, MemberExists, PeerUrlsExist, BadMemberUrls, TooManyLearners, NotLearner, LearnerNotReady,
            NotEnoughStarted, RequestOutsideWindow, SessionUnknown, AnswerNotKept { revision: Revision(7) },
            AnswerTooLarge, TooMuchWork, QuotaFull(QuotaId(0)), QuotaNotFound, TooManyQuotas,
            NotDecompressed, Auth(AuthError::UserEmpty), Lost(Box::default()),
        );
        let auth = every!(AuthError:
            UserExists, UserNotFound, RoleEmpty, RoleExists, RoleNotFound, RoleNotGranted, PermissionNotGranted,
            PermissionNotGiven, PermissionDenied, InvalidManagement, OldRevision, RootUserMissing, RootRoleMissing,
            UserEmpty,
        );
        let auth = auth.into_iter().filter(|error| *error != AuthError::UserEmpty);
        every.into_iter().chain(auth.map(Rejection::Auth))
    }

    fn unavailables() -> impl Iterator<Item = Unavailable> {
        let every = every!(Unavailable:
            NoLeader, LeaderChanged, Timeout, TimeoutLeaderFail, TimeoutConnectionLost, TimeoutApplied,
            DeadlineExceeded, TooManyRequests, Stopped, Diverged, Unhealthy, TooManyBackups, BackupTooSlow, BackupStalled, NoSpace, Learner,
            Moved, Sick(Sickness::DiskStalled), NoStateYet, Damaged,
        );
        every.into_iter()
    }

    /// Each code and text is in etcd's table, or the text begins with our name.
    #[test]
    fn codes_and_texts_are_etcds() {
        let table = include_str!("../../../client/tests/errors.tsv").lines().map(|row| {
            let columns: Vec<&str> = row.split('\t').collect();
            (columns[2].to_owned(), columns[3].to_owned())
        });
        let table: BTreeSet<_> = table.collect();
        let errors = rejections().map(RequestError::Rejected);
        let errors = errors.chain(unavailables().map(RequestError::Unavailable));
        let raised: Vec<_> = errors
            .map(status)
            .map(|status| (format!("{:?}", status.code()), status.message().to_owned()))
            .collect();
        for row in &raised {
            assert!(table.contains(row) || row.1.starts_with("kvd: "), "{row:?}");
        }
        let texts: BTreeSet<_> = raised.iter().collect();
        assert_eq!(
            texts.len(),
            raised.len() - 2,
            "the alarm, a quota and a full device share a text"
        );
    }
}
