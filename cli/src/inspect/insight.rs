//! The client and the errors of the commands that use kvd's service `Insight`.

use kvd_client::{Client, Code, Error};

use crate::failure::Failure;
use crate::global::Global;

/// A client that stays with a slow member while that is alive. A member asks all others for its response, so if one of
/// them is frozen, each member takes equally long.
pub(super) fn client(global: &Global) -> Result<Client, Failure> {
    Ok(Client::lazy(global.options.clone().attempt_timeout(global.options.request_timeout))?)
}

/// The failure of a call that `feature` needs.
pub(super) fn failure(feature: &str, error: Error) -> Failure {
    match error {
        // Without a text, it comes from a peer port, which has an explanation of its own.
        Error::Refused { code: Code::Unimplemented, text } if !text.is_empty() => {
            Failure::error(format!(
                "the member that answered is etcd or an older release of kvd, which does not support {feature}"
            ))
        }
        error => error.into(),
    }
}
