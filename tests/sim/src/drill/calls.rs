//! The client of a drill. It writes at each member and checks its health at a fixed pace, and never repeats a call.

use std::sync::Arc;
use std::time::Duration;

use kvd_proto::etcdserverpb::PutRequest;
use kvd_proto::etcdserverpb::kv_client::KvClient;
use kvd_proto::health::HealthCheckRequest;
use kvd_proto::health::health_check_response::ServingStatus;
use kvd_proto::health::health_client::HealthClient;
use parking_lot::{Mutex, MutexGuard};
use tonic::transport::Channel;
use tonic::{Code, Status};
use turmoil::Sim;

use crate::machine::CLIENT_PORT;
use crate::net::{NAMES, channel};
use crate::record::now;

/// Time between two writes at one member.
const PACE: Duration = Duration::from_millis(50);

/// Writes for each health check.
const CHECK_EVERY: u64 = 2;

/// The client's timeout.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A call that has ended. Times are in simulated milliseconds.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) member: usize,
    pub(super) begun_ms: u64,
    pub(super) took_ms: u64,
    pub(super) error: Option<(Code, String)>,
}

impl Call {
    pub(super) fn succeeded(&self) -> bool {
        self.error.is_none()
    }
}

/// The running client; clones refer to the same.
#[derive(Clone, Default)]
pub(super) struct Calls(Arc<Mutex<Log>>);

#[derive(Default)]
struct Log {
    writes: Vec<Call>,
    checks: Vec<Call>,
    waiting: usize,
    is_stopped: bool,
}

impl Calls {
    pub(super) fn start(sim: &mut Sim<'_>, members: usize) -> Self {
        let calls = Self::default();
        let own = calls.clone();
        sim.client("client", async move {
            let connect = |name: &&str| channel(name, CLIENT_PORT);
            let channels: Vec<Channel> = NAMES[..members].iter().map(connect).collect();
            // The host must go on after the stop, for the calls that still wait.
            for round in 0_u64.. {
                tokio::time::sleep(PACE).await;
                for (at, member) in channels.iter().enumerate() {
                    let put = write(member.clone(), format!("{at}/{round}"));
                    own.begin(at, put, |log| &mut log.writes);
                    if round.is_multiple_of(CHECK_EVERY) {
                        own.begin(at, check(member.clone()), |log| &mut log.checks);
                    }
                }
            }
            Ok(())
        });
        calls
    }

    /// No call begins from now on.
    pub(super) fn stop(&self) {
        self.lock().is_stopped = true;
    }

    /// Whether a write and a health check that began after this time have succeeded at this member.
    pub(super) fn has_served(&self, member: usize, since_ms: u64) -> bool {
        let log = self.lock();
        let counts =
            |call: &Call| call.member == member && call.begun_ms > since_ms && call.succeeded();
        log.writes.iter().any(counts) && log.checks.iter().any(counts)
    }

    pub(super) fn are_waiting(&self) -> bool {
        self.lock().waiting > 0
    }

    /// The writes and the health checks that have ended.
    pub(super) fn take(&self) -> (Vec<Call>, Vec<Call>) {
        let mut log = self.lock();
        (std::mem::take(&mut log.writes), std::mem::take(&mut log.checks))
    }

    fn begin(
        &self,
        member: usize,
        call: impl Future<Output = Result<(), Status>> + Send + 'static,
        list: fn(&mut Log) -> &mut Vec<Call>,
    ) {
        if self.lock().is_stopped {
            return;
        }
        self.lock().waiting += 1;
        let calls = self.clone();
        tokio::spawn(async move {
            let begun_ms = now() / 1_000_000;
            let result = tokio::time::timeout(TIMEOUT, call).await;
            let result = result.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response")));
            let error = result.err().map(|status| (status.code(), status.message().to_owned()));
            let took_ms = now() / 1_000_000 - begun_ms;
            let mut log = calls.lock();
            log.waiting -= 1;
            list(&mut log).push(Call { member, begun_ms, took_ms, error });
        });
    }

    fn lock(&self) -> MutexGuard<'_, Log> {
        self.0.lock()
    }
}

async fn write(member: Channel, key: String) -> Result<(), Status> {
    let put = PutRequest { key: key.into(), ..Default::default() };
    KvClient::new(member).put(put).await.map(drop)
}

async fn check(member: Channel) -> Result<(), Status> {
    let response = HealthClient::new(member).check(HealthCheckRequest::default()).await?;
    match response.into_inner().status() {
        ServingStatus::Serving => Ok(()),
        other => Err(Status::unavailable(other.as_str_name())),
    }
}
