//! Takes a member from its flags and its data directory to a running node.
//!
//! One pure function, `plan::plan`, makes every decision. It sees only `facts::Facts`, and returns the next step: a fact
//! to gather, a change to make, the way in which the member takes part, or a refusal. The other files execute steps.
//!
//! ```text
//!   takeover()          the directory is not locked   Adopt, which the caller executes
//!   check_releases()    it is not locked              refuses to start among outdated members
//!   identify()          it is locked                  Identify, until Open; the caller then opens the stores
//!   open()              opens the log; the caller then serves the peer port
//!   Starting::start()   log and state are open        Learn, Fetch, …, until the member runs
//! ```
//!
//! A new rule is a field in `facts.rs`, a branch in `plan.rs`, and a row in the table of `plan/tests.rs`.

mod alone;
mod error;
mod facts;
mod fetch;
mod holes;
mod identity;
mod join;
mod log;
mod plan;
mod releases;
mod repair;
mod roll_call;
mod starting;

use kvd_storage::datadir::Markers;

pub use self::error::{Lack, Loss, Misfit, Refusal, StartError};
use self::facts::Facts;
pub use self::facts::{Flags, Ids};
pub use self::identity::{Identified, InitialCluster, identify};
pub use self::join::members_now;
pub use self::plan::Takeover;
use self::plan::{Plan, plan};
pub use self::releases::check_releases;
pub use self::starting::{Starting, open};

/// The next step of a takeover of etcd's data; `None` if the data directory can be locked as it is.
#[must_use]
pub fn takeover(flags: Flags, markers: Markers) -> Option<Takeover> {
    match plan(&Facts::new(flags, markers)) {
        Plan::Adopt(step) => Some(step),
        Plan::Lock => None,
        other => unreachable!("{other:?} needs a locked data directory"),
    }
}
