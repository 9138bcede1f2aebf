//! `lock`: holds a lock until interrupted, or while a command runs.

use std::ffi::OsString;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use kvd_client::Client;
use kvd_client::concurrency::{Held, Mutex, Session};
use kvd_client::proto::etcdserverpb::RangeRequest;

use super::held;
use super::replies::Reply;
use crate::command::{DryRun, Needs, Run, bytes_of};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::{self, Outcome};
use crate::system::Signals;

/// The TTL that etcdctl uses if `--ttl` is not positive.
const SESSION_SECONDS: u64 = 60;

/// Hold a lock until interrupted, or while a command runs
///
/// The command and its whole process group are stopped before another client can get the lock. The command finds the
/// lock's key in `ETCD_LOCK_KEY`, and in `KVD_FENCING_TOKEN` (and `ETCD_LOCK_REV`) a number that is greater than that
/// of every earlier holder. Pass this number to the resource that the lock protects; the resource must refuse smaller
/// numbers.
#[derive(Args)]
#[command(after_help = "\
Example:
  kvctl lock nightly -- kvctl snapshot save nightly.db")]
pub(crate) struct Lock {
    /// Name of the lock, and the command to run while it is held
    #[arg(value_name = "NAME [COMMAND [ARGUMENT]...]")]
    arguments: Vec<OsString>,
    /// The command, if it has flags of its own
    #[arg(last = true, value_name = "COMMAND [ARGUMENT]...")]
    more: Vec<OsString>,
    /// Seconds until the lock is released if its holder dies
    #[arg(long, default_value_t = 10)]
    ttl: i64,
}

impl Run for Lock {
    const NEEDS: Needs = Needs::Endpoints;
    const DRY_RUN: DryRun<Self> = DryRun::Refused;

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        let arguments = [self.arguments, self.more].concat();
        let [name, command @ ..] = arguments.as_slice() else {
            let text = "lock takes a lock name argument and an optional command to execute";
            return Err(Failure::bad_args(text));
        };
        let (client, mut signals) = (global.client()?, Signals::new()?);
        let ttl = Duration::from_secs(match u64::try_from(self.ttl) {
            Ok(seconds @ 1..) => seconds,
            _ if global.called.is_etcds() => SESSION_SECONDS,
            _ => 1,
        });
        let session = Session::with_ttl(&client, ttl).await?;
        let mutex = Mutex::new(bytes_of(name));
        let lock = tokio::select! {
            lock = mutex.lock(&session) => lock.map_err(Failure::from),
            _ = signals.next() => Err(Failure::error("context canceled")),
        };
        let lock: Held = match lock {
            Ok(lock) => lock,
            // Tries to delete the key, so that nothing is left behind.
            Err(failure) => {
                let _goes_by_itself = session.end().await;
                return Err(failure);
            }
        };
        let outcome = if command.is_empty() {
            hold(global, &client, lock.key().clone(), &mut signals, lock.lost()).await
        } else {
            let token = OsString::from(lock.token().number().to_string());
            let key = String::from_utf8_lossy(lock.key()).into_owned().into();
            let environment =
                [("ETCD_LOCK_KEY", key), ("ETCD_LOCK_REV", token.clone()), (held::TOKEN, token)];
            held::run(
                || session.held_until(),
                ttl,
                &mut signals,
                lock.lost(),
                &environment,
                command,
            )
            .await
        };
        let given_back = lock.unlock().await;
        let ended = session.end().await;
        let outcome = outcome?;
        given_back?;
        ended?;
        Ok(outcome)
    }
}

/// Prints the lock's key, and holds the lock until it is interrupted or lost.
pub(super) async fn hold(
    global: &Global,
    client: &Client,
    key: Bytes,
    signals: &mut Signals,
    lost: impl Future<Output = ()>,
) -> Result<Outcome, Failure> {
    let response = client.range(RangeRequest { key, ..Default::default() }).await?;
    let reply = Reply::Get { response: &response, values_only: false };
    output::now(global.called, &reply.print(global.printer))?;
    tokio::select! {
        _ = signals.next() => Ok(Outcome::printed("")),
        () = lost => Err(Failure::error("session expired")),
    }
}
