//! The reasons why a request gets no data, in words for the viewer.

use std::time::Duration;

use http::StatusCode;
use tonic::{Code, Status};

/// How long the calls of one request may take together.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Why a request gets no data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Trouble {
    /// It lacks the key of `kvctl console`.
    Locked,
    /// The viewer has no token, or one that has expired.
    Login,
    /// The viewer lacks a permission.
    Denied,
    /// It cannot be answered as it is.
    Invalid(String),
    /// A later attempt may succeed.
    Unavailable(String),
}

impl Trouble {
    pub(crate) fn status(&self) -> StatusCode {
        match self {
            Self::Locked | Self::Login => StatusCode::UNAUTHORIZED,
            Self::Denied => StatusCode::FORBIDDEN,
            Self::Invalid(_) => StatusCode::BAD_REQUEST,
            Self::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }

    pub(crate) fn text(&self) -> &str {
        match self {
            Self::Locked => {
                "Open the link that kvctl console printed. It contains the key to this page."
            }
            Self::Login => "Log in first.",
            Self::Denied => "Your user lacks the permission to see this.",
            Self::Invalid(text) | Self::Unavailable(text) => text,
        }
    }
}

impl From<Status> for Trouble {
    fn from(status: Status) -> Self {
        let text = kvd_inspect::text::key(status.message().as_bytes());
        let says = |words: &str| text.ends_with(words);
        match status.code() {
            Code::Unauthenticated => Self::Login,
            _ if says("user name is empty") || says("revision of auth store is old") => Self::Login,
            Code::PermissionDenied => Self::Denied,
            _ if says("has been compacted") => Self::Invalid("This revision is compacted.".to_owned()),
            _ if says("is a future revision") => {
                Self::Invalid("This member has not reached this revision.".to_owned())
            }
            Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition => Self::Invalid(text),
            Code::Unimplemented => Self::Unavailable(
                "The member that answered is etcd or an older release of kvd, which cannot serve the console.".to_owned(),
            ),
            _ => Self::Unavailable(format!("The member cannot answer now: {text}")),
        }
    }
}

/// Gives calls up that take too long.
pub(crate) async fn in_time<T>(
    calls: impl Future<Output = Result<T, Trouble>>,
) -> Result<T, Trouble> {
    let late = || Trouble::Unavailable(format!("The member did not answer within {TIMEOUT:?}."));
    tokio::time::timeout(TIMEOUT, calls).await.unwrap_or_else(|_elapsed| Err(late()))
}
