//! The Insight service (`proto/kvd/insight.proto`). For Load and Survey it asks all members at once, and joins their
//! answers. The other methods read this member's state.

mod browse;
mod leaders;
mod load;
mod own;

use std::sync::Arc;

use axum::response::Response;
use futures_util::future::join_all;
use kvd_core::ids::MemberId;
use kvd_inspect::kubernetes::Summary;
use kvd_member::Caller;
use kvd_member::inquiry::Respondent;
use kvd_member::node::Node;
use kvd_proto::etcdserverpb::Member;
use kvd_proto::insight as pb;
use kvd_proto::peer::AccountsRequest;
use kvd_telemetry::accounts::wall_clock_ms;
use kvd_telemetry::ledger::INTERVAL_MS;
use kvd_telemetry::metrics::Metrics;
use tokio::sync::Semaphore;
use tonic::Status;

use self::browse::Browser;
use self::load::Part;
use self::own::Own;
use super::convert::cluster::members;
use super::entrance::Entrance;
use super::facts::Host;
use crate::grpc::one_request::OneRequest;
use crate::incidents::{self, Incidents};
use crate::times::Times;

/// The default and the most seconds of a Load request.
const SECONDS: (u32, u32) = (5, 3600);

/// The default and the most clients and prefixes in its reply.
const ROWS: (u32, u32) = (20, 100);

/// The keys of a Load reply whose values are read, to name their kind and their writer.
const DESCRIBED: usize = 10;

/// The most calls of Load, and of Survey, that ask the members at a time. Others wait, without their memory.
const INQUIRIES_MAX: usize = 16;

/// Serves Insight.
pub(super) struct InsightService {
    node: Arc<Node>,
    own: Arc<Own>,
    browser: Browser,
    loads: Semaphore,
    surveys: Semaphore,
    /// One sum of accounts is made at a time.
    merging: Arc<Semaphore>,
}

impl InsightService {
    /// Serves Insight from this node, and from now on answers the other members' inquiries.
    pub(super) fn new(
        node: Arc<Node>,
        metrics: Arc<Metrics>,
        times: Arc<Times>,
        incidents: Arc<Incidents>,
        host: Arc<Host>,
    ) -> Self {
        let own = Arc::new(Own::new(Arc::clone(&node), metrics, incidents, host));
        node.inquiries().answer_with(Arc::<Own>::downgrade(&own));
        Self {
            browser: Browser::new(Arc::clone(&node), times),
            node,
            own,
            loads: Semaphore::new(INQUIRIES_MAX),
            surveys: Semaphore::new(INQUIRIES_MAX),
            merging: Arc::new(Semaphore::new(1)),
        }
    }

    /// Answers a call of one of its methods.
    pub(super) async fn answer(&self, request: OneRequest<'_>) -> Result<Response, Status> {
        let (browser, caller) = (&self.browser, &request.caller);
        match request.name() {
            "Load" => request.respond(self.load(caller, request.decode()?).await?),
            "Survey" => {
                let pb::SurveyRequest {} = request.decode()?;
                request.respond(self.survey(request.head.extensions.get()).await)
            }
            "About" => request.respond(browser.about(caller, request.decode()?).await?),
            "Sizes" => request.respond(browser.sizes(caller, request.decode()?).await?),
            "Children" => request.respond(browser.children(caller, request.decode()?).await?),
            "Changes" => request.respond(browser.changes(caller, request.decode()?).await?),
            "Leases" => request.respond(browser.leases(caller, request.decode()?).await?),
            _ => Err(request.unknown()),
        }
    }

    /// All members, ordered by name. This one is among them even before it has applied its own addition.
    fn members(&self) -> Vec<Member> {
        let (mut members, own) = (members(&self.node.inquiries().members()), self.own_id());
        if members.iter().all(|member| member.id != own) {
            members.push(Member { id: own, ..Member::default() });
        }
        members.sort_by(|one, other| one.name.cmp(&other.name));
        members
    }

    fn own_id(&self) -> u64 {
        self.node.header().member_id.0
    }

    async fn load(
        &self,
        caller: &Caller,
        request: pb::LoadRequest,
    ) -> Result<pb::LoadReply, Status> {
        let pb::LoadRequest { seconds, limit, at_ms } = request;
        let _turn = self.loads.acquire().await;
        let (now_ms, limit) = (wall_clock_ms(), within(limit, ROWS));
        // The middle of the interval, because the members get the request a moment later, and by their own clocks.
        let middle_ms = (at_ms - at_ms % INTERVAL_MS).saturating_add(INTERVAL_MS / 2);
        let age_ms = (at_ms > 0).then(|| now_ms.saturating_sub(middle_ms));
        let asked = AccountsRequest { seconds: within(seconds, SECONDS), age_ms };
        let parts = self.members().into_iter().map(async |Member { id, name, .. }| {
            let reply = match id == self.own_id() {
                true => self.own.accounts(asked).await.map_err(|it| it.message().to_owned()),
                false => self.node.inquiries().accounts(MemberId(id), asked).await,
            };
            // A member has no name before its first start.
            let member = if name.is_empty() { MemberId(id).to_string() } else { name };
            Part { member, arrived_ms: wall_clock_ms(), reply }
        });
        let parts = join_all(parts).await;
        let merge = move || load::merge(now_ms, limit as usize, parts);
        let mut load = self.own.aside(&self.merging, merge).await?;
        let ended_ms = Some(load.ended_ms).filter(|ended_ms| (1..now_ms).contains(ended_ms));
        let hottest = load.keys.iter().take(DESCRIBED).map(|it| it.key.clone());
        let values = join_all(hottest.map(|key| self.browser.value(caller, key, ended_ms))).await;
        let describe = move || {
            for (row, value) in load.keys.iter_mut().zip(values) {
                let Some((value, changed)) = value else { continue };
                let Some(object) = Summary::of(&value) else { continue };
                row.writer = object.writer_at(changed.unwrap_or(now_ms / 1000)).to_owned();
                row.kind = object.kind;
            }
            load
        };
        self.own.aside(&self.merging, describe).await
    }

    async fn survey(&self, entrance: Option<&Entrance>) -> pb::SurveyReply {
        let _turn = self.surveys.acquire().await;
        let mut members = self.members();
        if let Some(entrance) = entrance {
            entrance.address(&mut members);
        }
        let surveyed = members.into_iter().map(async |member| {
            let reply = match member.id == self.own_id() {
                true => self.own.survey().await.map_err(|it| it.message().to_owned()),
                false => self.node.inquiries().survey(MemberId(member.id)).await,
            };
            let error = reply.as_ref().err().cloned().unwrap_or_default();
            let (member, reply) = (Some(member), reply.unwrap_or_default());
            let survey = pb::MemberSurvey {
                member,
                error,
                status: reply.status,
                metrics: reply.metrics,
                facts: reply.facts,
            };
            let (arrived_ms, incidents) = (wall_clock_ms(), reply.incidents.unwrap_or_default());
            (survey, (arrived_ms, reply.leaders), (arrived_ms, incidents))
        });
        let (members, leaders, records): (_, Vec<_>, Vec<_>) =
            join_all(surveyed).await.into_iter().collect();
        let (leaderships, incidents) = (leaders::merge(&leaders), incidents::merge(records));
        pb::SurveyReply { members, leaderships, incidents }
    }
}

/// A number of a request, in which zero means the default.
fn within(asked: u32, (default, max): (u32, u32)) -> u32 {
    if asked == 0 { default } else { asked.min(max) }
}
