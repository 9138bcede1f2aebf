//! Leases: grant, revoke, inspect and keep alive.

use std::time::Duration;

use kvd_proto::etcdserverpb::lease_client::LeaseClient;
use kvd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::balance::Route;
use crate::client::{Call, Client, without_deadline};
use crate::error::Error;
use crate::etcd_error::EtcdError;

/// Pause after a failed renewal.
const RETRY: Duration = Duration::from_millis(50);

impl Client {
    /// Grants a lease of `ttl` seconds. With `id` 0, the server chooses the id.
    pub async fn lease_grant(&self, ttl: i64, id: i64) -> Result<LeaseGrantResponse, Error> {
        let send =
            |channel, request| async move { LeaseClient::new(channel).lease_grant(request).await };
        self.call(Call::mutates("lease_grant"), LeaseGrantRequest { ttl, id }, send).await
    }

    /// Ends a lease and deletes its keys.
    pub async fn lease_revoke(&self, id: i64) -> Result<LeaseRevokeResponse, Error> {
        let send =
            |channel, request| async move { LeaseClient::new(channel).lease_revoke(request).await };
        self.call(Call::mutates("lease_revoke"), LeaseRevokeRequest { id }, send).await
    }

    /// Grants a lease under an id that no other client chose. Returns for how many seconds it lives at least. The
    /// request may be sent twice: if the lease exists already, this call granted it.
    pub(crate) async fn lease_grant_own(&self, ttl: i64, id: i64) -> Result<i64, Error> {
        let send =
            |channel, request| async move { LeaseClient::new(channel).lease_grant(request).await };
        let call = Call::reads("lease_grant_own");
        match self.call(call, LeaseGrantRequest { ttl, id }, send).await {
            Ok(granted) => Ok(granted.ttl),
            Err(Error::Etcd(EtcdError::LeaseExist)) => Ok(ttl),
            Err(error) => Err(error),
        }
    }

    /// Ends a lease that is no longer needed. The request may be sent twice: a lease that is already gone is a success.
    pub(crate) async fn lease_revoke_repeatable(&self, id: i64) -> Result<(), Error> {
        let send =
            |channel, request| async move { LeaseClient::new(channel).lease_revoke(request).await };
        match self
            .call(Call::reads("lease_revoke_repeatable"), LeaseRevokeRequest { id }, send)
            .await
        {
            Ok(_) | Err(Error::Etcd(EtcdError::LeaseNotFound)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the remaining time of a lease in seconds; -1 if there is no such lease. With `keys`, also returns the
    /// keys that are attached to it.
    pub async fn lease_time_to_live(
        &self,
        id: i64,
        keys: bool,
    ) -> Result<LeaseTimeToLiveResponse, Error> {
        let send =
            |channel, request| async move { service(channel).lease_time_to_live(request).await };
        let request = LeaseTimeToLiveRequest { id, keys };
        let answer = self.call(Call::reads("lease_time_to_live"), request, send).await?;
        Ok(self.namespace().held(answer))
    }

    /// Lists the leases that the asked member knows.
    pub async fn lease_leases(&self) -> Result<LeaseLeasesResponse, Error> {
        let send = |channel, request| async move { service(channel).lease_leases(request).await };
        self.call(Call::reads("lease_leases"), LeaseLeasesRequest {}, send).await
    }

    /// Renews a lease once. If the lease is gone, fails with [`EtcdError::LeaseNotFound`].
    pub async fn lease_keep_alive_once(&self, id: i64) -> Result<LeaseKeepAliveResponse, Error> {
        let (_, renewed) = self.open_renewals(id).await?;
        if renewed.ttl <= 0 {
            return Err(Error::Etcd(EtcdError::LeaseNotFound));
        }
        Ok(renewed)
    }

    /// Keeps a lease alive for as long as [`LeaseKeeper::renewed`] is called.
    pub fn lease_keeper(&self, id: i64) -> LeaseKeeper {
        LeaseKeeper { client: self.clone(), id, renewals: None, held: None }
    }

    /// Opens a stream of renewals and sends the first one. Renewing twice does no harm, so this is treated as a read.
    async fn open_renewals(&self, id: i64) -> Result<(Renewals, LeaseKeepAliveResponse), Error> {
        let send = |channel, request: Request<LeaseKeepAliveRequest>| async move {
            let (requests, queue) = mpsc::channel(1);
            // A separate request, because the deadline applies to opening the stream, not to the stream itself.
            let stream = without_deadline(&request, ReceiverStream::new(queue));
            let sent = requests.try_send(request.into_inner());
            sent.map_err(|_| Status::internal("a new queue has room"))?;
            let mut answers =
                LeaseClient::new(channel).lease_keep_alive(stream).await?.into_inner();
            let first = answers.message().await?;
            let first = first.ok_or_else(|| Status::unavailable("the stream has ended"))?;
            Ok(Response::new((Renewals { requests, answers }, first)))
        };
        self.call(Call::reads("open_renewals"), LeaseKeepAliveRequest { id }, send).await
    }
}

/// Renews a lease every third of its life, and moves to another endpoint when one fails.
#[derive(Debug)]
pub struct LeaseKeeper {
    client: Client,
    id: i64,
    renewals: Option<Renewals>,
    held: Option<Held>,
}

/// A stream of renewals.
#[derive(Debug)]
struct Renewals {
    requests: mpsc::Sender<LeaseKeepAliveRequest>,
    answers: Streaming<LeaseKeepAliveResponse>,
}

/// Until when the lease certainly lives, and when to renew it next. Counted from before the request was sent, because
/// the server starts counting later.
#[derive(Clone, Copy, Debug)]
struct Held {
    renew: Instant,
    end: Instant,
}

impl LeaseKeeper {
    /// Waits until the next renewal is due, and renews. Returns `None` if the lease is gone. An error means that no
    /// endpoint answered in time, so the lease may be gone.
    ///
    /// If the future is dropped before it is done, the next call renews again.
    pub async fn renewed(&mut self) -> Result<Option<LeaseKeepAliveResponse>, Error> {
        let Some(held) = self.held else { return self.renew_anew().await };
        sleep_until(held.renew).await;
        let asked = Instant::now();
        // Taken out while in use, so that a response to a cancelled call is not mistaken for the next one.
        if let Some(mut renewals) = self.renewals.take() {
            // Limited, because renewing elsewhere as well does no harm, and the lease may be short.
            let until = held.end.min(asked + self.client.options().attempt_timeout);
            // If the stream failed or fell silent, the lease is renewed through another endpoint.
            if let Ok(Some(renewed)) = timeout_at(until, renewals.renew(self.id)).await {
                self.renewals = Some(renewals);
                return Ok(self.note(asked, renewed));
            }
        }
        loop {
            match self.renew_anew().await {
                // A refusal arrives at once, and would be repeated.
                Err(_) if Instant::now() < held.end => sleep(RETRY).await,
                renewed => return renewed,
            }
        }
    }

    /// Until when the lease lives if it is not renewed again, counted from before the last renewal was sent. `None`
    /// before the first renewal.
    #[must_use]
    pub fn held_until(&self) -> Option<Instant> {
        self.held.map(|held| held.end)
    }

    async fn renew_anew(&mut self) -> Result<Option<LeaseKeepAliveResponse>, Error> {
        let asked = Instant::now();
        let (renewals, renewed) = self.client.open_renewals(self.id).await?;
        self.renewals = Some(renewals);
        Ok(self.note(asked, renewed))
    }

    fn note(
        &mut self,
        asked: Instant,
        renewed: LeaseKeepAliveResponse,
    ) -> Option<LeaseKeepAliveResponse> {
        let seconds = u64::try_from(renewed.ttl).ok().filter(|&seconds| seconds > 0)?;
        // Instants cannot hold any number of seconds; one renewal a year is enough.
        let life = Duration::from_secs(seconds.min(366 * 24 * 60 * 60));
        self.held = Some(Held { renew: asked + life / 3, end: asked + life });
        Some(renewed)
    }
}

impl Renewals {
    async fn renew(&mut self, id: i64) -> Option<LeaseKeepAliveResponse> {
        self.requests.send(LeaseKeepAliveRequest { id }).await.ok()?;
        self.answers.message().await.ok()?
    }
}

fn service(channel: Route) -> LeaseClient<Route> {
    let bytes_max = channel.response_bytes_max;
    LeaseClient::new(channel).max_decoding_message_size(bytes_max)
}
