//! `elect`: leads an election until interrupted, or while a command runs; or shows the leaders.

mod renewed;

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use kvd_client::Client;
use kvd_client::concurrency::{Election, FencingToken, Session};
use kvd_client::proto::etcdserverpb::RangeResponse;
use kvd_client::proto::mvccpb::KeyValue;

use self::renewed::Renewed;
use super::held;
use super::lock::hold;
use super::replies::Reply;
use crate::command::{DryRun, Needs, Run, bytes_of};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::{self, MESSAGE_FORMATS, Outcome};
use crate::system::Signals;

/// How long the leadership lasts after its leader has died; as in etcdctl.
const TTL: Duration = Duration::from_secs(60);

/// Lead an election until interrupted, or while a command runs; or show the leader
///
/// The command and its whole process group are stopped before another candidate can lead. The command finds the
/// leader's key in `KVD_ELECTION_KEY`, and in `KVD_FENCING_TOKEN` a number that is greater than that of every earlier
/// leader.
#[derive(Args)]
#[command(after_help = "\
Examples:
  kvctl elect scheduler $HOSTNAME -- ./scheduler  # it runs on one host at a time
  kvctl elect --leader-elect scheduler -- ./scheduler  # as in Kubernetes
  kvctl elect --listen scheduler")]
pub(crate) struct Elect {
    /// Name of the election, and the value to publish as its leader
    #[arg(value_name = "NAME [PROPOSAL]")]
    arguments: Vec<OsString>,
    /// Command to run while leading
    #[arg(last = true, value_name = "COMMAND [ARGUMENT]...")]
    command: Vec<OsString>,
    /// Print the current leader, and each new one
    #[arg(long, short)]
    listen: bool,
    #[command(flatten)]
    renewed: Renewed,
}

impl Run for Elect {
    const NEEDS: Needs = Needs::Endpoints;
    const DRY_RUN: DryRun<Self> = DryRun::Refused;

    async fn run(mut self, global: &Global) -> Result<Outcome, Failure> {
        // etcdctl runs no command, so its `--` only ends the flags.
        if global.called.is_etcds() && !self.renewed.is_chosen && self.arguments.len() < 2 {
            self.arguments.append(&mut self.command);
        }
        let (name, proposal) = match self.arguments.as_slice() {
            [name] => (name, None),
            [name, proposal] => (name, Some(proposal)),
            _ => {
                let text =
                    "elect takes one election name argument and an optional proposal argument";
                return Err(Failure::bad_args(text));
            }
        };
        if self.renewed.is_chosen {
            if self.listen {
                let text = "--leader-elect has no --listen: the record names the leader";
                return Err(Failure::bad_args(text));
            }
            return self.renewed.lead(global, name, proposal, &self.command).await;
        }
        let election = Election::new(bytes_of(name));
        match proposal {
            Some(_) if self.listen && global.called.is_etcds() => {
                Err(Failure::bad_args("proposal given but -l is set"))
            }
            _ if self.listen => listen(global, &global.client()?, &election).await,
            None => Err(Failure::bad_args("no proposal argument but -l not set")),
            Some(proposal) => lead(global, &election, proposal, &self.command).await,
        }
    }
}

async fn listen(global: &Global, client: &Client, election: &Election) -> Result<Outcome, Failure> {
    let mut signals = Signals::new()?;
    let mut leaders = election.observe(client);
    loop {
        let leader = tokio::select! {
            leader = leaders.next() => leader,
            _ = signals.next() => return Ok(Outcome::printed("")),
        };
        let Some(leader) = leader else { return Err(Failure::error("elect: observer lost")) };
        let leader = leader?;
        let kv = KeyValue {
            key: leader.key,
            value: leader.value,
            create_revision: leader.token.number(),
            mod_revision: leader.revision,
            ..Default::default()
        };
        let response = RangeResponse { kvs: vec![kv], count: 1, ..Default::default() };
        let reply = Reply::Get { response: &response, values_only: false };
        output::now(global.called, &reply.print(global.printer))?;
    }
}

async fn lead(
    global: &Global,
    election: &Election,
    proposal: &OsString,
    command: &[OsString],
) -> Result<Outcome, Failure> {
    global.printer.allow(&MESSAGE_FORMATS)?;
    let (client, mut signals) = (global.client()?, Signals::new()?);
    let session = Session::with_ttl(&client, TTL).await?;
    let leadership = tokio::select! {
        leadership = election.campaign(&session, bytes_of(proposal)) => {
            leadership.map_err(Failure::from)
        }
        _ = signals.next() => Err(Failure::error("context canceled")),
    };
    let leadership = match leadership {
        Ok(leadership) => leadership,
        // Tries to delete the key, so that nothing is left behind.
        Err(failure) => {
            let _goes_by_itself = session.end().await;
            return Err(failure);
        }
    };
    let outcome = if command.is_empty() {
        hold(global, &client, leadership.key().clone(), &mut signals, leadership.lost()).await
    } else {
        let key = String::from_utf8_lossy(leadership.key()).into_owned().into();
        let environment = environment(key, leadership.token());
        let held_until = || session.held_until();
        held::run(held_until, TTL, &mut signals, leadership.lost(), &environment, command).await
    };
    let resigned = leadership.resign().await;
    let ended = session.end().await;
    let outcome = outcome?;
    resigned?;
    ended?;
    Ok(outcome)
}

/// The environment variables for a leader's command.
fn environment(key: OsString, token: FencingToken) -> [(&'static str, OsString); 2] {
    [("KVD_ELECTION_KEY", key), (held::TOKEN, token.number().to_string().into())]
}
