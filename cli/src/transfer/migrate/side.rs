//! One of the two clusters: the requests that a migration needs, and errors that name the cluster.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{StreamExt as _, TryStreamExt as _};
use kvd_client::proto::etcdserverpb::alarm_request::AlarmAction;
use kvd_client::proto::etcdserverpb::{
    AlarmRequest, AuthRoleGetRequest, AuthRoleListRequest, AuthStatusRequest, AuthUserGetRequest,
    AuthUserListRequest, CompactionRequest, HashKvResponse, RangeRequest, RangeResponse,
    ResponseHeader, StatusResponse, WatchCreateRequest,
};
use kvd_client::proto::migration::{ImportReply, ImportRequest};
use kvd_client::{Client, Code, Error, EtcdError, Options, Update, Watch};
use tokio::time::sleep;

use super::change::no_change;
use super::condense::FIRST_KEY;
use super::state::{CLOSED, Doors, MOVED, Mark, NO_WRITES, Rights};
use crate::compat::name::Name;
use crate::failure::Failure;
use crate::output::progress::note;
use crate::transfer::patience::{Patience, RETRY};

/// Time limit for an attempt to reach a cluster that may not be started yet.
const START: Duration = Duration::from_secs(1);
/// Time limit for the first request to a cluster that should be running.
pub(super) const REACH: Duration = Duration::from_secs(15);
/// Time limit for the status of one member, which may be down.
pub(super) const STATUS: Duration = Duration::from_secs(2);
/// Time limit for one request. A hash over millions of keys takes seconds.
const REQUEST: Duration = Duration::from_secs(30);
/// Interval between two checks whether a switch has begun.
const POLL: Duration = Duration::from_millis(50);
/// Maximum number of requests about leases, users or roles that are in flight together.
pub(super) const TOGETHER: usize = 128;

/// A cluster.
#[derive(Clone)]
pub(super) struct Side {
    pub(super) client: Client,
    /// The name of the program, for lines of progress.
    pub(super) called: Name,
    /// `old` or `new`.
    pub(super) name: &'static str,
    /// Whether requests wait for the cluster without a time limit.
    waits_forever: bool,
    /// Whether the operator was told that the cluster does not answer.
    is_silent: Rc<Cell<bool>>,
    /// Whether the cluster takes imports, as far as that is known.
    imports: Rc<Cell<Option<bool>>>,
}

impl Side {
    pub(super) fn new(
        called: Name,
        name: &'static str,
        mut options: Options,
    ) -> Result<Self, Failure> {
        options.request_timeout = REQUEST;
        let client = Client::lazy(options)?;
        let (is_silent, imports) = Default::default();
        Ok(Self { client, called, name, waits_forever: false, is_silent, imports })
    }

    /// This cluster, with requests that outlast any outage.
    pub(super) fn without_timeout(&self) -> Self {
        Self { waits_forever: true, ..self.clone() }
    }

    /// An error of this cluster.
    pub(super) fn failure(&self, error: Error) -> Failure {
        let failure = Failure::from(error);
        Failure { text: format!("the {} cluster: {}", self.name, failure.text), ..failure }
    }

    /// The same with a text.
    pub(super) fn error(&self, text: &str) -> Failure {
        Failure::error(format!("the {} cluster: {text}", self.name))
    }

    /// Repeats a request until the cluster answers. Use it only for requests that may be executed twice.
    pub(super) async fn ask<T, F: Future<Output = Result<T, Error>>>(
        &self,
        request: impl Fn(Client) -> F,
    ) -> Result<T, Error> {
        let patience = Patience::new();
        loop {
            match request(self.client.clone()).await {
                Err(error @ (Error::Unavailable { .. } | Error::Unknown { .. }))
                    if self.waits_forever =>
                {
                    if !self.is_silent.replace(true) {
                        note(&format!("waiting for the {} cluster: {error}", self.name));
                    }
                    sleep(RETRY).await;
                }
                Err(error) if patience.allows_after(&error).await => {}
                answer => {
                    self.is_silent.set(false);
                    return answer;
                }
            }
        }
    }

    /// The same, with an error that names the cluster.
    pub(super) async fn call<T, F: Future<Output = Result<T, Error>>>(
        &self,
        request: impl Fn(Client) -> F,
    ) -> Result<T, Failure> {
        self.ask(request).await.map_err(|error| self.failure(error))
    }

    /// Fails soon if the address or the password is wrong.
    pub(super) async fn reach(&self) -> Result<(), Failure> {
        let answer = self.client.with_timeout(REACH).alarm_list().await;
        answer.map(drop).map_err(|error| self.failure(error))
    }

    /// Waits for as long as the cluster is not started.
    pub(super) async fn started(&self) -> Result<(), Failure> {
        loop {
            // Short, so that leases are protected soon after the start.
            let client = self.client.with_timeout(START);
            match revision(client).await {
                Err(Error::Unavailable { .. } | Error::Unknown { .. }) => sleep(RETRY).await,
                answer => return answer.map(drop).map_err(|error| self.failure(error)),
            }
        }
    }

    /// The revision after all writes that were acknowledged before this call.
    pub(super) async fn revision(&self) -> Result<i64, Failure> {
        self.call(revision).await
    }

    /// The revision after all writes that the log had before this call, even those without a response.
    pub(super) async fn settled_revision(&self) -> Result<i64, Failure> {
        let answer = self.call(|client| async move { client.txn(no_change()).await }).await?;
        Ok(revision_of(answer.header.as_ref()))
    }

    /// The status of each member, or why there is none.
    pub(super) async fn statuses(&self) -> Vec<(String, Result<StatusResponse, Error>)> {
        let statuses = self.client.endpoints().map(|endpoint| async move {
            let status = self.client.with_timeout(STATUS).status(&endpoint).await;
            (endpoint, status)
        });
        join_all(statuses).await
    }

    /// The member that answers first.
    pub(super) async fn endpoint(&self) -> Result<String, Failure> {
        let client = &self.client.with_timeout(REACH);
        let ask =
            |endpoint: String| async move { client.status(&endpoint).await.map(|_| endpoint) };
        let mut answers: FuturesUnordered<_> = client.endpoints().map(ask).collect();
        let mut last = Error::NoEndpoints;
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(endpoint) => return Ok(endpoint),
                Err(error) => last = error,
            }
        }
        Err(self.failure(last))
    }

    /// Reads keys.
    pub(super) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Failure> {
        let request = &request;
        self.call(|client| async move { client.range(request.clone()).await }).await
    }

    /// Whether the cluster takes imports now.
    pub(super) async fn imports(&self) -> Result<bool, Failure> {
        if self.imports.get().is_none() {
            self.imports.set(self.offers_imports().await?);
        }
        Ok(self.imports.get() == Some(true))
    }

    /// `None` if the member knows imports, but the cluster does not take them now.
    pub(super) async fn offers_imports(&self) -> Result<Option<bool>, Failure> {
        match self.ask(|client| async move { client.import(ImportRequest::default()).await }).await
        {
            Err(Error::Refused { code: Code::FailedPrecondition, .. }) => Ok(None),
            answer => Ok(Some(implemented(answer).map_err(|error| self.failure(error))?.is_some())),
        }
    }

    /// Sends an import once. If the cluster takes none any more, as after a restart, it counts as unavailable.
    pub(super) async fn import(&self, request: ImportRequest) -> Result<ImportReply, Error> {
        match self.client.import(request).await {
            Err(Error::Refused { code: Code::FailedPrecondition | Code::Unimplemented, text }) => {
                self.imports.set(None);
                Err(Error::Unavailable { last: text })
            }
            answer => answer,
        }
    }

    /// Watches all keys.
    pub(super) async fn watch(&self, start_revision: i64) -> Result<Watch, Failure> {
        let (key, range_end) = (FIRST_KEY, FIRST_KEY);
        let request = &WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        self.call(|client| async move { client.watch(request.clone()).await }).await
    }

    /// The hash of the history up to a revision, from any member that has it.
    pub(super) async fn hash(&self, revision: i64) -> Result<HashKvResponse, Error> {
        self.ask(|client| async move {
            let mut last = Error::NoEndpoints;
            for endpoint in client.endpoints() {
                last = match hash(&client, &endpoint, revision).await {
                    Err(Error::Etcd(EtcdError::FutureRev)) => {
                        Error::Unavailable { last: format!("{endpoint} lacks revision {revision}") }
                    }
                    Err(error @ (Error::Unavailable { .. } | Error::Unknown { .. })) => error,
                    answer => return answer,
                }
            }
            Err(last)
        })
        .await
    }

    /// The revision up to which history is compacted, if that is above `known`.
    pub(super) async fn compacted(&self, known: i64) -> Result<Option<i64>, Failure> {
        let revision = known.max(1);
        let request =
            &RangeRequest { key: FIRST_KEY, revision, serializable: true, ..Default::default() };
        match self.ask(|client| async move { client.range(request.clone()).await }).await {
            // The member may be behind.
            Ok(_) | Err(Error::Etcd(EtcdError::FutureRev)) => return Ok(None),
            Err(Error::Etcd(EtcdError::Compacted)) => {}
            Err(error) => return Err(self.failure(error)),
        }
        // A read does not say where history begins, but a watch does.
        match self.watch(revision).await?.next().await {
            Some(Ok(Update::Resync { compacted })) => Ok(Some(compacted)),
            _ => Ok(None),
        }
    }

    /// Compacts up to this revision, unless that was done.
    pub(super) async fn compact(&self, revision: i64) -> Result<(), Failure> {
        let request = CompactionRequest { revision, physical: false };
        match self.ask(|client| async move { client.compact(request).await }).await {
            Ok(_) | Err(Error::Etcd(EtcdError::Compacted)) => Ok(()),
            Err(error) => Err(self.failure(error)),
        }
    }

    /// The alarms, and the revision. A closed cluster answers this, too.
    pub(super) async fn alarms(&self) -> Result<(Vec<Mark>, i64), Failure> {
        let answer = self.call(|client| async move { client.alarm_list().await }).await?;
        let alarms = answer.alarms.iter().map(|alarm| (alarm.member_id, alarm.alarm())).collect();
        Ok((alarms, self.revision_with(answer.header.as_ref()).await?))
    }

    /// Asks which requests the cluster still accepts, and for its revision.
    pub(super) async fn doors(&self) -> Result<(Doors, i64), Failure> {
        let (alarms, revision) = self.alarms().await?;
        Ok((Doors::of(&alarms), revision))
    }

    /// Waits until a switch stops writes. The status is cheaper than a list of alarms, for which etcd writes to its log.
    pub(super) async fn stopped(&self) -> Result<(), Failure> {
        let is_alarmed = async |endpoint: String| {
            let client = self.client.with_timeout(STATUS);
            while !client.status(&endpoint).await.is_ok_and(|status| !status.errors.is_empty()) {
                sleep(POLL).await;
            }
        };
        loop {
            // Each member is asked by itself, because clients must not wait for one that is down.
            let mut members: FuturesUnordered<_> =
                self.client.endpoints().map(&is_alarmed).collect();
            members.next().await;
            if self.doors().await?.0 != Doors::Open {
                return Ok(());
            }
            sleep(RETRY).await;
        }
    }

    /// Raises one of the migration's alarms.
    pub(super) async fn raise(&self, mark: Mark) -> Result<(), Failure> {
        self.alarm(mark, AlarmAction::Activate).await
    }

    async fn alarm(&self, (member_id, alarm): Mark, action: AlarmAction) -> Result<(), Failure> {
        let request = AlarmRequest { action: action.into(), member_id, alarm: alarm.into() };
        self.call(|client| async move { client.alarm(request).await }).await.map(drop)
    }

    /// The revision of an answer about alarms. etcd 3.4 gives such answers no header.
    async fn revision_with(&self, header: Option<&ResponseHeader>) -> Result<i64, Failure> {
        if let revision @ 1.. = revision_of(header) {
            return Ok(revision);
        }
        match self.ask(revision).await {
            Err(Error::Etcd(EtcdError::Corrupt)) => {}
            answer => return answer.map_err(|error| self.failure(error)),
        }
        // The cluster is closed. Its members still give their status, and nothing changes the newest revision any more.
        let mut newest = Err(Error::NoEndpoints);
        for (_, status) in self.statuses().await {
            match status {
                Ok(status) => {
                    newest = Ok(newest.unwrap_or(0).max(revision_of(status.header.as_ref())));
                }
                Err(error) => newest = newest.or(Err(error)),
            }
        }
        newest.map_err(|error| self.failure(error))
    }

    /// Lets the cluster accept everything again. The first alarm goes first: `follow` checks it after it has raised
    /// another one, so one of the two commands removes that.
    pub(super) async fn open(&self) -> Result<(), Failure> {
        for mark in [NO_WRITES, MOVED, CLOSED] {
            self.alarm(mark, AlarmAction::Deactivate).await?;
        }
        Ok(())
    }

    /// A client with request ids; `None` for etcd, which has none.
    pub(super) async fn exactly_once(&self) -> Result<Option<Client>, Failure> {
        implemented(self.ask(|client| async move { client.exactly_once().await }).await)
            .map_err(|error| self.failure(error))
    }

    /// Whether authentication is on, and the number of changes of users and roles; `None` for etcd 3.4.
    pub(super) async fn auth_status(&self) -> Result<Option<(bool, u64)>, Failure> {
        let status =
            self.ask(|client| async move { client.auth_status(AuthStatusRequest {}).await });
        let status = implemented(status.await).map_err(|error| self.failure(error))?;
        Ok(status.map(|status| (status.enabled, status.auth_revision)))
    }

    /// Users and roles.
    pub(super) async fn rights(&self) -> Result<Rights, Failure> {
        let changes = self.auth_status().await?;
        self.call(|client| async move {
            let client = &client;
            let users = stream::iter(client.user_list(AuthUserListRequest {}).await?.users);
            let users = users.map(|name| async move {
                let user = client.user_get(AuthUserGetRequest { name: name.clone() }).await?;
                Ok::<_, Error>((name, user.roles))
            });
            let users = users.buffered(TOGETHER).try_collect().await?;
            let roles = stream::iter(client.role_list(AuthRoleListRequest {}).await?.roles);
            let roles = roles.map(|role| async move {
                let found = client.role_get(AuthRoleGetRequest { role: role.clone() }).await?;
                Ok::<_, Error>((role, found.perm))
            });
            Ok(Rights::new(changes, users, roles.buffered(TOGETHER).try_collect().await?))
        })
        .await
    }
}

/// `None` if the server has no such call.
fn implemented<T>(answer: Result<T, Error>) -> Result<Option<T>, Error> {
    match answer {
        Err(Error::Refused { code: Code::Unimplemented, .. }) => Ok(None),
        answer => answer.map(Some),
    }
}

/// The hash of the history up to a revision, from one member.
pub(super) async fn hash(
    client: &Client,
    endpoint: &str,
    revision: i64,
) -> Result<HashKvResponse, Error> {
    // At the revision of its last compaction, etcd refuses, or gives the hash from before that compaction. If that is its
    // newest revision, the number zero avoids both.
    if revision_of(client.with_timeout(STATUS).status(endpoint).await?.header.as_ref()) == revision
    {
        let newest = client.hash_kv(endpoint, 0).await?;
        if revision_of(newest.header.as_ref()) == revision {
            return Ok(newest);
        }
    }
    client.hash_kv(endpoint, revision).await
}

async fn revision(client: Client) -> Result<i64, Error> {
    let request = RangeRequest { key: FIRST_KEY, count_only: true, ..Default::default() };
    Ok(revision_of(client.range(request).await?.header.as_ref()))
}

/// The revision in the header of an answer.
pub(super) fn revision_of(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}
