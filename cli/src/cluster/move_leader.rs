//! `move-leader`: transfers leadership to another member.

use std::time::Instant;

use clap::Args;
use kvd_client::proto::etcdserverpb::{Member, MoveLeaderRequest};
use kvd_client::{Client, Error, EtcdError};
use prost::Message as _;
use serde_json::json;

use crate::command::{DryRun, Needs, Run, number};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::json::Object;
use crate::output::own_json::{self, id};
use crate::output::terminal::inline;
use crate::output::{CHANGE_FORMATS, Format, Outcome, REFUSED, line};

/// Transfer leadership to another member
#[derive(Args)]
pub(crate) struct MoveLeader {
    /// ID of the new leader in hexadecimal
    #[arg(value_name = "ID", allow_negative_numbers = true)]
    arguments: Vec<String>,
}

impl Run for MoveLeader {
    const NEEDS: Needs = Needs::Answer;
    const DRY_RUN: DryRun<Self> =
        DryRun::Would(|it, global| Box::pin(async { it.preview(global).await.map(inline) }));

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        let to = self.target()?;
        global.printer.allow(&CHANGE_FORMATS)?;
        let (client, begun) = (global.client()?, Instant::now());
        let (from, mut leading) = leader(&client).await?;
        let mut asked = from;
        let response = loop {
            let error = match leading.move_leader(MoveLeaderRequest { target_id: to }).await {
                Ok(response) => break response,
                Err(error) if begun.elapsed() < global.options.request_timeout => error,
                Err(error) => return Err(error.into()),
            };
            // A third member may have won the election, and can pass leadership on.
            let next = leader(&client).await.ok().filter(|(now, _)| *now != asked);
            (asked, leading) = next.ok_or(error)?;
        };
        Ok(Outcome::printed(match global.printer.format {
            Format::Simple => line(format!("Leadership transferred from {from:x} to {to:x}")),
            Format::Json => Object::response(response.header).line(),
            Format::Own => {
                own_json::response(response.header, json!({ "from": id(from), "to": id(to) }))
            }
            Format::Protobuf => response.encode_to_vec(),
            Format::Fields | Format::Table => REFUSED,
        }))
    }
}

impl MoveLeader {
    /// The members that would hand over and take over.
    async fn preview(&self, global: &Global) -> Result<String, Failure> {
        let (to, client) = (self.target()?, global.client()?);
        let members = client.member_list().await?.members;
        let name = |id: u64| members.iter().find(|member| member.id == id).map(|at| &at.name);
        let is_voter = |member: &Member| member.id == to && !member.is_learner;
        if !members.iter().any(is_voter) {
            return Err(Error::Etcd(EtcdError::BadLeaderTransferee).into());
        }
        let endpoint = global.options.endpoints.first().ok_or(Error::NoEndpoints)?;
        let from = client.status(endpoint).await?.leader;
        let shown = |id| format!("{id:x} ({})", name(id).map_or("", String::as_str));
        Ok(format!("transfer leadership from {} to {}", shown(from), shown(to)))
    }

    fn target(&self) -> Result<u64, Failure> {
        let [target] = self.arguments.as_slice() else {
            return Err(Failure::bad_args("move-leader command needs 1 argument"));
        };
        number::member(target).map_err(Failure::into_bad_args)
    }
}

/// The leader's id, and a client for it. Only the leader accepts the request, so it must be among the endpoints.
/// Endpoints that do not answer are skipped.
async fn leader(client: &Client) -> Result<(u64, Client), Failure> {
    let endpoints: Vec<String> = client.endpoints().collect();
    let mut silent = None;
    for endpoint in &endpoints {
        match client.status(endpoint).await {
            Ok(status) if status.header.unwrap_or_default().member_id == status.leader => {
                return Ok((status.leader, client.at(endpoint)?));
            }
            Ok(_follower) => {}
            Err(error) => silent = Some(error),
        }
    }
    Err(match silent {
        Some(error) => error.into(),
        None => Failure::bad_args(format!("no leader endpoint given at [{}]", endpoints.join(" "))),
    })
}
