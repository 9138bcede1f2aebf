//! The rules by which a call is retried.
//!
//! | failure of an attempt | a read, or a mutation with an id | any other write |
//! |---|---|---|
//! | not connected, or the server proposed nothing | retried elsewhere | retried elsewhere |
//! | connection broken, server timed out | retried elsewhere | `Unknown` |
//! | endpoint silent | retried elsewhere | `Unknown` |
//! | refused | returned | returned |
//!
//! Retries end at the caller's deadline. A write that may have happened is never sent again. Slow is not silent: while
//! a call waits, the client checks that the endpoint is alive, and goes on waiting if it is. A request is never in
//! flight to two members: an attempt is abandoned before the next one begins.

use std::any::Any;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Request, Response, Status};
use tracing::Instrument;

use super::Client;
use super::login::Pass;
use super::once::{self, Refused, Ticket};
use crate::balance::{AilmentKind, Endpoint, Failing, Route, SILENT};
use crate::error::{Error, Verdict, describe, is_worth_reading_again, judge, oversized, refusal};

/// The text of etcd's own clients when the deadline has passed.
const NO_ANSWER: &str = "context deadline exceeded";

/// While a call waits, it checks at least this often that the endpoint is alive.
const QUIET_MAX: Duration = Duration::from_secs(1);

/// Logins for one call. Rights may change again while the client logs in.
const LOGINS_MAX: u32 = 3;

/// Pause before a request is retried in another session, so that a server without the session is not flooded.
const SESSION_PAUSE: Duration = Duration::from_millis(25);

/// The response of any RPC. Its type is erased, so that the retry loop is compiled once and not for each RPC.
type AnyResponse = Box<dyn Any + Send + Sync>;

/// An attempt in flight.
type Pending<'a> = Pin<Box<dyn Future<Output = Result<AnyResponse, Status>> + Send + 'a>>;

/// Sends a call's message with the metadata of one attempt.
type Sender<'a> = dyn Fn(Route, Request<()>) -> Pending<'a> + Sync + 'a;

/// An RPC of the API.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call {
    name: &'static str,
    effect: Effect,
}

/// Whether sending a request twice could change more than sending it once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    Reads,
    /// At most once if the request has an id.
    Mutates,
    Writes,
}

/// How an attempt ended.
enum End {
    Answered(Result<AnyResponse, Status>),
    /// The endpoint did not answer, not even the check that it is alive.
    Silent,
    /// The endpoint is alive, but took too long.
    TooLong,
}

impl Call {
    /// A call that changes nothing, or has no further effect when repeated.
    pub(crate) const fn reads(name: &'static str) -> Self {
        Self { name, effect: Effect::Reads }
    }

    /// A call that may carry a request id. Without an id it behaves like [`Call::writes`].
    pub(crate) const fn mutates(name: &'static str) -> Self {
        Self { name, effect: Effect::Mutates }
    }

    /// A call that must not be repeated unless the first attempt certainly had no effect.
    pub(crate) const fn writes(name: &'static str) -> Self {
        Self { name, effect: Effect::Writes }
    }

    fn span(self) -> tracing::Span {
        tracing::debug_span!("call", name = self.name)
    }
}

impl End {
    fn status(&self) -> Option<&Status> {
        match self {
            Self::Answered(Err(status)) => Some(status),
            _ => None,
        }
    }

    fn reason(&self) -> String {
        match self {
            Self::Answered(Err(status)) => describe(status),
            Self::Silent | Self::Answered(Ok(_)) => SILENT.to_owned(),
            Self::TooLong => NO_ANSWER.to_owned(),
        }
    }
}

/// The state of a call in progress.
struct Story {
    deadline: Instant,
    /// The request may be sent again even if it may have been executed.
    may_repeat: bool,
    ticket: Option<Ticket>,
    /// The token of the last attempt.
    pass: Option<Pass>,
    /// Attempts that were refused only because of their token.
    logins: u32,
    attempts: u32,
    /// Why an earlier attempt of a write may have been executed.
    doubt: Option<String>,
    /// The last failure of an attempt.
    last: String,
}

impl Story {
    /// The deadline has passed.
    fn give_up(self) -> Error {
        match self.doubt {
            Some(reason) => Error::Unknown { reason },
            None => Error::Unavailable { last: self.last },
        }
    }

    /// The error for a refusal. If an earlier attempt may still be in progress, the outcome stays unknown.
    fn refused(&self, error: Error) -> Error {
        match &self.doubt {
            Some(reason) => Error::Unknown { reason: format!("{reason}; then {error}") },
            None => error,
        }
    }
}

impl Client {
    /// Sends a request until it is answered or refused, or until it may have been executed.
    pub(crate) async fn call<Q, A, S, F>(&self, call: Call, request: Q, send: S) -> Result<A, Error>
    where
        Q: Clone + Message,
        A: Send + Sync + 'static,
        S: Fn(Route, Request<Q>) -> F + Sync,
        F: Future<Output = Result<Response<A>, Status>> + Send,
    {
        Ok(self.call_at(call, request, send).await?.0)
    }

    /// Like `call`, and also returns the endpoint that answered.
    pub(crate) async fn call_at<Q, A, S, F>(
        &self,
        call: Call,
        request: Q,
        send: S,
    ) -> Result<(A, Arc<Endpoint>), Error>
    where
        Q: Clone + Message,
        A: Send + Sync + 'static,
        S: Fn(Route, Request<Q>) -> F + Sync,
        F: Future<Output = Result<Response<A>, Status>> + Send,
    {
        let (message, send) = (&request, &send);
        let erased: &Sender<'_> = &move |route, attempt| {
            Box::pin(async move {
                let (metadata, extensions, ()) = attempt.into_parts();
                let attempt = Request::from_parts(metadata, extensions, Q::clone(message));
                let answer: AnyResponse = Box::new(send(route, attempt).await?.into_inner());
                Ok::<_, Status>(answer)
            })
        };
        let attempts = self.attempts(call.effect, request.encoded_len(), erased);
        let (answer, endpoint) = attempts.instrument(call.span()).await?;
        Ok((*answer.downcast::<A>().expect("`send` has returned this type"), endpoint))
    }

    async fn attempts(
        &self,
        effect: Effect,
        bytes: usize,
        send: &Sender<'_>,
    ) -> Result<(AnyResponse, Arc<Endpoint>), Error> {
        let bytes_max = self.options().request_bytes_max;
        if bytes > bytes_max {
            let text = format!("trying to send message larger than max ({bytes} vs. {bytes_max})");
            return Err(Error::Refused { code: Code::ResourceExhausted, text });
        }
        let mut story = self.begin(effect).await?;
        // Earlier calls may have left a backoff that is longer than this call. It still makes one attempt.
        let mut first_pause_max =
            Some(story.deadline.saturating_duration_since(Instant::now()) / 2);
        loop {
            let (endpoint, pause) = self.balance().pick();
            let pause = first_pause_max.take().map_or(pause, |max| pause.min(max));
            if !pause.is_zero() {
                if Instant::now() + pause >= story.deadline {
                    return Err(story.give_up());
                }
                sleep(pause).await;
            }
            if !story.may_repeat && !self.is_ready(&endpoint, &mut story).await {
                if Instant::now() >= story.deadline {
                    return Err(story.give_up());
                }
                continue;
            }
            let mut attempt = Request::new(());
            attempt.set_timeout(story.deadline.saturating_duration_since(Instant::now()));
            if let Some(ticket) = &story.ticket {
                ticket.mark(&mut attempt);
            }
            if let Some(trace_id) = self.trace_id() {
                mark_trace(trace_id, &mut attempt);
            }
            if let Some(login) = self.login() {
                // Boxed, because a login is a call itself.
                story.pass = Box::pin(login.pass(self)).await?;
                story.pass.iter().for_each(|pass| pass.show(&mut attempt));
            }
            let until = self.attempt_end(&story);
            let under_way = endpoint.begin();
            let answer = send(endpoint.channel(), attempt);
            let end = self.watched(&endpoint, answer, until, story.may_repeat).await;
            if let End::Answered(Ok(answer)) = end {
                self.balance().succeeded(&endpoint);
                endpoint.answered();
                tracing::debug!(endpoint = endpoint.name, "an attempt succeeded");
                drop(under_way);
                return Ok((answer, endpoint));
            }
            let was_sent = !under_way.was_never_sent();
            drop(under_way);
            let reason = end.reason();
            tracing::debug!(endpoint = endpoint.name, reason, "an attempt failed");
            // An attempt that the deadline cuts short says less than the failure before it, such as a missing leader.
            if story.attempts == 0 || Instant::now() < story.deadline {
                story.last = format!("{}: {reason}", endpoint.name);
            }
            self.settle(&mut story, effect, &endpoint, &end, was_sent).await?;
            if Instant::now() >= story.deadline {
                return Err(story.give_up());
            }
            story.attempts += 1;
        }
    }

    /// Whether an endpoint is ready for a request that must not be sent twice. A member that has just started accepts
    /// connections before it serves, and may execute the request much later.
    async fn is_ready(&self, endpoint: &Arc<Endpoint>, story: &mut Story) -> bool {
        if endpoint.has_answered() {
            return true;
        }
        let health = timeout_at(story.deadline, endpoint.health(Instant::now())).await;
        let (reason, how) = match health {
            Ok(Ok(health)) if health.has_leader => return true,
            Ok(Ok(_)) => ("it knows no leader".to_owned(), Failing::Spoke),
            Ok(Err(ailment)) if ailment.kind != AilmentKind::Silent => {
                (ailment.reason, Failing::Spoke)
            }
            Ok(Err(ailment)) => (ailment.reason, Failing::Silent),
            Err(_elapsed) => (SILENT.to_owned(), Failing::Silent),
        };
        story.last = format!("{}: {reason}", endpoint.name);
        self.balance().failed(endpoint, how);
        false
    }

    async fn begin(&self, effect: Effect) -> Result<Story, Error> {
        let deadline = self.deadline();
        let mut story = Story {
            deadline,
            may_repeat: effect == Effect::Reads,
            ticket: None,
            pass: None,
            logins: 0,
            attempts: 0,
            doubt: None,
            last: String::from("no attempt was made"),
        };
        if let (Effect::Mutates, Some(sessions)) = (effect, self.sessions()) {
            let ticket = timeout_at(deadline, self.ticket(sessions)).await;
            story.ticket = Some(ticket.map_err(|_| Error::Unavailable {
                last: "too many requests are open in this session".to_owned(),
            })?);
            story.may_repeat = true;
        }
        Ok(story)
    }

    /// Waits for a response, and checks meanwhile that the endpoint is alive. A member that ends refuses the check, but
    /// still answers this call, or breaks its connection. So only a request that may be repeated leaves it then.
    async fn watched(
        &self,
        endpoint: &Endpoint,
        mut answer: Pending<'_>,
        until: Instant,
        may_repeat: bool,
    ) -> End {
        // Without another endpoint, giving up earlier would gain nothing.
        if self.balance().is_alone() {
            let answered = timeout_at(until, answer).await;
            return answered.map_or(End::TooLong, End::Answered);
        }
        let mut quiet = self.options().silence_after;
        loop {
            let now = Instant::now();
            let next = now.checked_add(quiet).map_or(until, |next| next.min(until));
            if let Ok(answer) = timeout_at(next, answer.as_mut()).await {
                return End::Answered(answer);
            }
            self.balance().ask_around();
            let since = Instant::now();
            tokio::select! {
                biased;
                answer = answer.as_mut() => return End::Answered(answer),
                () = sleep_until(until) => return End::TooLong,
                health = endpoint.health(since) => match health.map_err(|ailment| ailment.kind) {
                    Err(AilmentKind::Silent) => return End::Silent,
                    Err(AilmentKind::Ending) if may_repeat => return End::Silent,
                    Ok(_) | Err(AilmentKind::Ending | AilmentKind::Unready) => {}
                },
            }
            quiet = quiet.saturating_mul(2).min(QUIET_MAX);
        }
    }

    /// Records how the endpoint did, and returns when the request may be retried.
    async fn settle(
        &self,
        story: &mut Story,
        effect: Effect,
        endpoint: &Arc<Endpoint>,
        end: &End,
        was_sent: bool,
    ) -> Result<(), Error> {
        // The server has executed the request, so this is no refusal.
        if let Some(reason) = end.status().and_then(oversized).filter(|_| effect != Effect::Reads) {
            return Err(Error::Unknown { reason });
        }
        let verdict = match end.status() {
            Some(status) => judge(status),
            None if was_sent => Verdict::MayBeDone,
            None => Verdict::NotDone,
        };
        if let (Verdict::Refused, Some(status)) = (&verdict, end.status()) {
            self.balance().succeeded(endpoint);
            return self.refused(story, status).await;
        }
        match end {
            // If the call ends at its own deadline, that says nothing against an endpoint that is alive.
            End::TooLong if Instant::now() >= story.deadline => {}
            End::Silent => self.balance().failed(endpoint, Failing::Silent),
            _ => self.balance().failed(endpoint, Failing::Spoke),
        }
        match (effect, end.status()) {
            _ if verdict == Verdict::NotDone => {}
            (Effect::Reads, Some(status)) if !is_worth_reading_again(status) => {
                return Err(refusal(status));
            }
            (Effect::Reads, _) => {}
            _ if story.may_repeat => story.doubt = Some(end.reason()),
            _ => return Err(Error::Unknown { reason: end.reason() }),
        }
        Ok(())
    }

    /// A refusal is final, unless the server has forgotten the request's session: then the request gets another id.
    async fn refused(&self, story: &mut Story, status: &Status) -> Result<(), Error> {
        if let Some(login) = self.login()
            && story.logins < LOGINS_MAX
            && login.may_help(status, story.pass.as_ref()).await
        {
            story.logins += 1;
            return Ok(());
        }
        match (once::refused(status), story.ticket.take(), self.sessions()) {
            (Some(Refused::Done(revision)), Some(_), _) => Err(Error::AnswerLost { revision }),
            (Some(Refused::Over), Some(old), Some(sessions)) if story.doubt.is_none() => {
                let another = Box::pin(self.another_ticket(sessions, &old));
                let in_time = timeout_at(story.deadline, another).await;
                story.ticket = Some(in_time.map_err(|_| Error::Unavailable {
                    last: "no session was opened in time".to_owned(),
                })??);
                sleep(SESSION_PAUSE).await;
                Ok(())
            }
            _ => Err(story.refused(refusal(status))),
        }
    }

    /// The end of this attempt. While there are other endpoints, a slow one must not use up a read's whole deadline.
    fn attempt_end(&self, story: &Story) -> Instant {
        let deadline = story.deadline;
        if !story.may_repeat || self.balance().is_alone() {
            return deadline;
        }
        let doubled = 2_u32.saturating_pow(story.attempts);
        let timeout = self.options().attempt_timeout.saturating_mul(doubled);
        Instant::now().checked_add(timeout).map_or(deadline, |end| end.min(deadline))
    }
}

/// Adds a trace to a request, by W3C Trace Context. kvd's members then remember the steps that they take for it.
fn mark_trace<T>(trace_id: u128, request: &mut Request<T>) {
    // The client records no span of its own, so any number but zero will do.
    let parent = format!("00-{trace_id:032x}-{:016x}-01", 1);
    if let Ok(parent) = AsciiMetadataValue::try_from(parent) {
        request.metadata_mut().insert("traceparent", parent);
        request.metadata_mut().insert("tracestate", AsciiMetadataValue::from_static("kvd=steps"));
    }
}
