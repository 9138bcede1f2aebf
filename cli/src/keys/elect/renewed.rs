//! Elections as Kubernetes' components hold them: the leader renews a record, and others take over if it stops.

use std::ffi::OsString;
use std::hash::{BuildHasher as _, RandomState};

use clap::Args;
use kvd_client::concurrency::{KubeLease, KubeTimes};

use super::{Outcome, environment};
use crate::failure::Failure;
use crate::global::{Global, bounded};
use crate::keys::held;
use crate::system::Signals;

/// The options of Kubernetes' components, with their defaults.
#[derive(Args)]
pub(super) struct Renewed {
    /// Elect as Kubernetes' components do: the leader renews a record every few seconds. The proposal is then the
    /// candidate's identity [default: the host's name and a random number]
    #[arg(long = "leader-elect")]
    pub(super) is_chosen: bool,
    /// Time without a renewal after which another candidate takes over
    #[arg(
        long = "leader-elect-lease-duration",
        value_name = "DURATION",
        default_value = "15s",
        requires = "is_chosen"
    )]
    lease_duration: String,
    /// Time after which a leader that cannot renew its record stops the command
    #[arg(
        long = "leader-elect-renew-deadline",
        value_name = "DURATION",
        default_value = "10s",
        requires = "is_chosen"
    )]
    renew_deadline: String,
    /// Interval between two attempts to lead, and between two renewals
    #[arg(
        long = "leader-elect-retry-period",
        value_name = "DURATION",
        default_value = "2s",
        requires = "is_chosen"
    )]
    retry_period: String,
    /// Namespace of the record, whose key is leases/NAMESPACE/NAME
    #[arg(
        long = "leader-elect-resource-namespace",
        value_name = "NAMESPACE",
        default_value = "kube-system",
        requires = "is_chosen"
    )]
    namespace: String,
}

impl Renewed {
    /// Waits to lead, and runs the command meanwhile.
    pub(super) async fn lead(
        &self,
        global: &Global,
        name: &OsString,
        identity: Option<&OsString>,
        command: &[OsString],
    ) -> Result<Outcome, Failure> {
        if command.is_empty() {
            return Err(Failure::bad_args("with --leader-elect, elect takes a command after --"));
        }
        let times = KubeTimes {
            lease_duration: bounded(&self.lease_duration)?,
            renew_deadline: bounded(&self.renew_deadline)?,
            retry_period: bounded(&self.retry_period)?,
        };
        // The command is asked to end after three quarters of the deadline.
        if times.retry_period > times.renew_deadline / 2 {
            return Err(Failure::bad_args(
                "--leader-elect-retry-period must be at most half of --leader-elect-renew-deadline",
            ));
        }
        let key = format!("leases/{}/{}", self.namespace, name.to_string_lossy());
        let identity = identity.map_or_else(unique, |it| it.to_string_lossy().into_owned());
        let (client, mut signals) = (global.client()?, Signals::new()?);
        let lease = KubeLease::new(&client, key.clone(), identity, times)
            .map_err(|error| Failure::bad_args(error.to_string()))?;
        let leadership = tokio::select! {
            leadership = lease.acquire() => leadership?,
            _ = signals.next() => return Err(Failure::error("context canceled")),
        };
        let outcome = held::run(
            || leadership.held_until(),
            times.renew_deadline,
            &mut signals,
            leadership.lost(),
            &environment(key.into(), leadership.token()),
            command,
        )
        .await;
        let released = leadership.release().await;
        let outcome = outcome?;
        released?;
        Ok(outcome)
    }
}

/// The host's name and a random number, because a host may have several candidates.
fn unique() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    // Each state has random keys, which the hash of anything shows.
    format!("{}_{:016x}", host.trim(), RandomState::new().hash_one(()))
}
