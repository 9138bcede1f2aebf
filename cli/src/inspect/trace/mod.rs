//! `trace`: writes a key and shows where the write spent its time, member by member.

mod waterfall;

use std::time::{Duration, Instant, SystemTime};

use clap::{Args, Subcommand};
use futures_util::future::join_all;
use kvd_client::proto::etcdserverpb::Member;
use kvd_client::{Client, Code, Error};
use prost::Message as _;
use ring::rand::{SecureRandom as _, SystemRandom};

use self::waterfall::{Step, Traced};
use super::clock::Clock;
use crate::command::{DryRun, Needs, Run};
use crate::failure::Failure;
use crate::global::Global;
use crate::keys::put;
use crate::output::{Format, Outcome};
use crate::system::now;

/// How long a member may take to apply the write after it was answered.
const PATIENCE: Duration = Duration::from_secs(1);

/// Pause between two questions to a member.
const PAUSE: Duration = Duration::from_millis(20);

/// The last step of a member for a write.
const LAST: &str = "apply";

/// Break down the latency of a request, member by member
///
/// `Put` is the whole request, at the member that received it. `propose` is the leader's work if another member received
/// it. `append` is the write to a member's disk, and `apply` the change of its state. Only kvd's servers report these.
#[derive(Args)]
#[command(after_help = "\
Example:
  kvctl trace put /config/color blue")]
pub(crate) struct Trace {
    #[command(subcommand)]
    request: TracedRequest,
}

#[derive(Subcommand)]
enum TracedRequest {
    /// Write a key
    Put(put::Write),
}

impl Run for Trace {
    const NEEDS: Needs = Needs::Answer;
    const DRY_RUN: DryRun<Self> = DryRun::Refused;

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        global.printer.allow(&[Format::Simple, Format::Own])?;
        let TracedRequest::Put(write) = self.request;
        let request = write.request(|| Ok(None))?;
        let client = global.client()?;
        let trace_id = random()?;
        // Asked first, so that nothing is written to a server that reports no steps.
        client.steps(trace_id).await.map_err(needs_kvd)?;
        let leader = client.member_progress().await?.leader;
        let members = client.member_list().await?.members;
        let (begun, begun_at, size) = (now(), Instant::now(), request.encoded_len());
        let answer = client.traced(trace_id).put_request(request).await;
        let answer = answer.map_err(|error| Failure::of_write(error, size))?;
        let took = begun_at.elapsed();
        let reports = members.iter().map(|member| steps(&client, member, trace_id, begun));
        let (mut steps, mut stderr) = (Vec::new(), Vec::new());
        for (member, report) in members.iter().zip(join_all(reports).await) {
            match report {
                Ok(of_member) => steps.extend(of_member),
                Err(failure) => {
                    let name = &member.name;
                    stderr.push(format!("{name} did not report its steps: {}", failure.text));
                }
            }
        }
        steps.sort_by_key(|step| step.begun);
        let revision = answer.header.map_or(0, |header| header.revision);
        let leader = members.iter().find(|member| member.id == leader);
        let leader = leader.map(|leader| leader.name.clone());
        let traced = Traced { revision, took, leader, steps };
        let stdout = match global.printer.format {
            Format::Own => traced.json(),
            _ => traced.text(|name| global.printer.shown().key(name.as_bytes())),
        };
        Ok(Outcome { stdout, stderr, code: 0 })
    }
}

/// The steps of a member, once it has applied the write.
async fn steps(
    client: &Client,
    member: &Member,
    trace_id: u128,
    begun: SystemTime,
) -> Result<Vec<Step>, Failure> {
    let address = member.client_ur_ls.first();
    let address = address.ok_or_else(|| Failure::error("it has no address for clients"))?;
    let client = client.at(address)?.with_timeout(PATIENCE);
    let until = Instant::now() + PATIENCE;
    let mut clock = Clock::default();
    loop {
        let (asked, asked_at) = (now(), Instant::now());
        let reply = client.steps(trace_id).await?;
        clock.compare(&reply, asked, asked_at.elapsed());
        if Instant::now() >= until || reply.steps.iter().any(|step| step.name == LAST) {
            let begun = clock.of_member(begun);
            let step = |step: kvd_client::proto::members::Step| Step {
                member: member.name.clone(),
                name: step.name,
                begun: Duration::from_nanos(step.begun_ns).saturating_sub(begun),
                took: Duration::from_nanos(step.took_ns),
            };
            return Ok(reply.steps.into_iter().map(step).collect());
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn random() -> Result<u128, Failure> {
    let mut bytes = [0; 16];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| Failure::error("the system has no random numbers"))?;
    Ok(u128::from_be_bytes(bytes))
}

fn needs_kvd(error: Error) -> Failure {
    match error {
        Error::Refused { code: Code::Unimplemented, .. } => Failure::error(
            "only kvd's servers, from this release on, report the steps of a request; nothing was written",
        ),
        error => error.into(),
    }
}
