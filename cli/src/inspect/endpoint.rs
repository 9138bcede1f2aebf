//! `endpoint`: asks members one by one. If a member does not answer, reports it and prints the others.

mod damage;
mod print;
mod progress;

use std::ffi::OsString;
use std::time::Instant;

use clap::{Args, Subcommand};
use kvd_client::proto::etcdserverpb::AlarmType;
use kvd_client::{Client, Error, EtcdError};
use kvd_config::parse_bool;
use tokio::task::JoinSet;

use self::print::{EndpointHash, EndpointHealth, EndpointStatus};
use crate::command::{DryRun, Needs, Run, variable};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::progress::Progress;
use crate::output::{Format, LIST_FORMATS, OWN_FORMATS, Outcome};

/// Show the health and status of members
#[derive(Args)]
#[command(disable_help_subcommand = true)]
#[command(after_help = "\
Examples:
  kvctl endpoint health --cluster
  kvctl endpoint status --cluster -w table")]
pub(crate) struct Endpoint {
    /// Query all members of the cluster, not only --endpoints
    #[arg(long, global = true)]
    cluster: bool,
    #[command(subcommand)]
    command: EndpointCommand,
}

#[derive(Subcommand)]
enum EndpointCommand {
    /// Check whether members are healthy
    Health {
        #[arg(hide = true)]
        ignored: Vec<OsString>,
    },
    /// Show the status of members
    Status {
        /// Show how far each member is behind the leader, when it last responded, and any snapshot being sent to it
        #[arg(long)]
        progress: bool,
        #[arg(hide = true)]
        ignored: Vec<OsString>,
    },
    /// List the values that members cannot read
    ///
    /// A member repairs a damaged value by itself if another one has a copy. If all have answered that they have none,
    /// the value is lost. Exits with 1 if it lists any.
    Damage {
        /// Declare the damaged values lost, although a member that does not respond may have a copy
        #[arg(long)]
        give_up: bool,
    },
    /// Print a hash of each member's key history, to compare them
    Hashkv {
        /// Hash up to this revision; 0 means the latest
        #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
        rev: i64,
        #[arg(hide = true)]
        ignored: Vec<OsString>,
    },
}

impl Run for Endpoint {
    const NEEDS: Needs = Needs::Endpoints;
    const DRY_RUN: DryRun<Self> = DryRun::Refused;

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        if let EndpointCommand::Status { progress: true, .. } = self.command {
            global.printer.allow(&OWN_FORMATS)?;
            let reply = global.client()?.member_progress().await?;
            return Ok(Outcome::printed(progress::print(global.printer, &reply)));
        }
        global.printer.allow(&LIST_FORMATS)?;
        let client = global.client()?;
        // etcdctl reads a variable for each flag that a command inherits.
        let is_set = variable("ETCDCTL_CLUSTER").is_some_and(|it| parse_bool(&it) == Some(true));
        let cluster = self.cluster || (is_set && global.called.is_etcds());
        let endpoints = global.endpoints(&client, cluster).await?;
        match self.command {
            EndpointCommand::Damage { give_up } => {
                damage::list(global, &client, endpoints, give_up).await
            }
            EndpointCommand::Health { .. } => health(global, &client, endpoints).await,
            EndpointCommand::Status { .. } => Ok(status(global, &client, endpoints).await),
            EndpointCommand::Hashkv { rev, .. } => Ok(hash(global, &client, endpoints, rev).await),
        }
    }
}

async fn status(global: &Global, client: &Client, endpoints: Vec<String>) -> Outcome {
    let (mut answers, mut stderr, mut code) = (Vec::new(), Vec::new(), 0);
    for endpoint in endpoints {
        match client.status_and_topology(&endpoint).await {
            Ok((status, topology)) => answers.push(EndpointStatus { endpoint, status, topology }),
            Err(error) => {
                let failure = Failure::from(error);
                let text = &failure.text;
                stderr.extend(failure.detail);
                stderr.push(format!("Failed to get the status of endpoint {endpoint} ({text})"));
                code = 1;
            }
        }
    }
    Outcome { stdout: print::statuses(global.printer, &answers), stderr, code }
}

async fn hash(global: &Global, client: &Client, endpoints: Vec<String>, rev: i64) -> Outcome {
    let (mut answers, mut stderr, mut failed) = (Vec::new(), Vec::new(), None);
    let progress = Progress::new(global.called, "hashing the history");
    for endpoint in endpoints {
        progress.says(&format!("hashing the history of {endpoint}"));
        match client.hash_kv(&endpoint, rev).await {
            Ok(hash) => answers.push(EndpointHash { endpoint, hash }),
            Err(error) => {
                let mut failure = Failure::from(error);
                let text = &failure.text;
                stderr.extend(failure.detail.take());
                stderr.push(format!("Failed to get the hash of endpoint {endpoint} ({text})"));
                failed = Some(failure);
            }
        }
    }
    let stdout = print::hashes(global.printer, &answers);
    let last = failed.map(|failure| Outcome::failed(Vec::new(), failure));
    let (last, code) = last.map_or((Vec::new(), 0), |last| (last.stderr, 1));
    stderr.extend(last);
    Outcome { stdout, stderr, code }
}

/// Asks all members at once, and prints the results as they arrive.
async fn health(
    global: &Global,
    client: &Client,
    endpoints: Vec<String>,
) -> Result<Outcome, Failure> {
    let mut checks = JoinSet::new();
    for endpoint in endpoints {
        let client = client.at(&endpoint);
        checks.spawn(async move {
            let start = Instant::now();
            let failure = match client {
                Ok(client) => tokio::select! {
                    biased;
                    cause = until_unready(&client, &endpoint) => Some(Failure::error(cause)),
                    failure = sickness(&client) => failure,
                },
                Err(invalid) => Some(invalid.into()),
            };
            let took = start.elapsed();
            let (error, detail) = failure.map(|failure| (failure.text, failure.detail)).unzip();
            (EndpointHealth { endpoint, error, took }, detail.flatten())
        });
    }
    let (mut answers, mut stderr) = (Vec::new(), Vec::new());
    while let Some(health) = checks.join_next().await {
        let (health, detail) = health?;
        if let Some(error) = &health.error {
            stderr.extend(detail);
            let endpoint = &health.endpoint;
            stderr.push(format!("{endpoint} is unhealthy: failed to commit proposal: {error}"));
        }
        answers.push(health);
    }
    let code = u8::from(!stderr.is_empty());
    if global.printer.format != Format::Simple {
        stderr.clear();
    }
    if code != 0 {
        stderr.push("Error: unhealthy cluster".to_owned());
    }
    Ok(Outcome { stdout: print::healths(global.printer, &answers), stderr, code })
}

/// Returns the cause once a member says that it is not ready. Its refusals would only be retried until the deadline.
async fn until_unready(client: &Client, endpoint: &str) -> String {
    const POLL: std::time::Duration = std::time::Duration::from_millis(100);
    loop {
        tokio::time::sleep(POLL).await;
        if let Ok(status) = client.status(endpoint).await
            && let Some(cause) = kvd_client::proto::unready::cause(&status)
        {
            return cause.to_owned();
        }
    }
}

/// Why a member cannot serve. A member that denies access is healthy, as for etcdctl.
async fn sickness(client: &Client) -> Option<Failure> {
    match client.get("health").await {
        Ok(_) | Err(Error::Etcd(EtcdError::PermissionDenied)) => {}
        Err(error) => return Some(error.into()),
    }
    match client.alarm_list().await {
        Ok(response) if response.alarms.is_empty() => None,
        Ok(response) => {
            let names = response.alarms.iter().map(|alarm| match alarm.alarm() {
                AlarmType::None => "NONE ",
                AlarmType::Nospace => "NOSPACE ",
                AlarmType::Corrupt => "CORRUPT ",
            });
            Some(Failure::error(format!("Active Alarm(s): {}", names.collect::<String>())))
        }
        Err(_) => Some(Failure::error("Unable to fetch the alarm list")),
    }
}
