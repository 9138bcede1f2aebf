//! `member`: lists and changes the membership like etcdctl, and adds or replaces a member with one command.

mod join;
mod print;
mod token;

use std::ffi::OsString;

use clap::{Args, Subcommand};
use kvd_client::proto::etcdserverpb::{
    self as pb, MemberAddRequest, MemberListResponse, MemberPromoteRequest, MemberRemoveRequest,
    MemberUpdateRequest,
};
use kvd_client::{Error, EtcdError};

use self::join::{Join, Replace};
use self::token::Token;
use crate::command::{DryRun, Needs, Run, no_dry_run, number};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::terminal::inline;
use crate::output::{ALL_FORMATS, CHANGE_FORMATS, Outcome, shell};

/// List and change the members of the cluster
#[derive(Args)]
#[command(disable_help_subcommand = true)]
#[command(after_help = "\
Example:
  TOKEN=$(kvctl member token)  # on any host, and the next line on the new one
  kvctl member join $TOKEN --name m4 --peer-url http://10.0.0.4:2380")]
pub(crate) struct Member {
    #[command(subcommand)]
    command: MemberCommand,
}

#[derive(Subcommand)]
enum MemberCommand {
    /// List the members
    List {
        /// Linearizable (l), or serializable (s), which may be out of date
        #[arg(long, value_name = "l|s", default_value = "l")]
        consistency: String,
        #[arg(hide = true)]
        ignored: Vec<OsString>,
    },
    /// Add a member, which must then be started
    Add {
        /// Name of the new member
        #[arg(value_name = "NAME")]
        arguments: Vec<String>,
        /// URLs at which the other members reach it, separated by commas
        #[arg(long, value_name = "URLS", default_value = "", hide_default_value = true)]
        peer_urls: String,
        /// Add it as a learner, which does not vote until promoted; otherwise it votes once it has caught up
        #[arg(long)]
        learner: bool,
    },
    /// Remove a member permanently
    Remove {
        /// Member ID in hexadecimal
        #[arg(value_name = "ID", allow_negative_numbers = true)]
        arguments: Vec<String>,
    },
    /// Change the peer URLs of a member
    Update {
        /// Member ID in hexadecimal
        #[arg(value_name = "ID", allow_negative_numbers = true)]
        arguments: Vec<String>,
        /// URLs at which the other members reach it, separated by commas
        #[arg(long, value_name = "URLS", default_value = "", hide_default_value = true)]
        peer_urls: String,
    },
    /// Promote a learner to a voter
    Promote {
        /// Member ID in hexadecimal
        #[arg(value_name = "ID", allow_negative_numbers = true)]
        arguments: Vec<String>,
    },
    /// Print the token a new host needs to join
    Token(Token),
    /// Add this host to the cluster: add a member, start it and wait until it votes
    Join(Join),
    /// Replace a member with this host; the old one leaves once the new one votes
    Replace(Replace),
}

impl Run for Member {
    // `join` and `replace` use the endpoints of their token, so each subcommand asks for a diagnosis by itself.
    const NEEDS: Needs = Needs::Nothing;
    const DRY_RUN: DryRun<Self> = DryRun::Would(|it, global| {
        Box::pin(async { global.explained(it.preview(global)).await.map(inline) })
    });

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        let printed = match self.command {
            MemberCommand::List { consistency, ignored: _ } => {
                global.explained(list(global, &consistency)).await
            }
            MemberCommand::Add { arguments, peer_urls, learner } => {
                global.explained(add(global, &arguments, peer_urls, learner)).await
            }
            MemberCommand::Remove { arguments } => {
                global.explained(remove(global, &arguments)).await
            }
            MemberCommand::Update { arguments, peer_urls } => {
                global.explained(update(global, &arguments, &peer_urls)).await
            }
            MemberCommand::Promote { arguments } => {
                global.explained(promote(global, &arguments)).await
            }
            MemberCommand::Token(token) => return token.run(global).await,
            MemberCommand::Join(join) => return join.run(global).await,
            MemberCommand::Replace(replace) => return replace.run(global).await,
        };
        printed.map(Outcome::printed)
    }
}

impl Member {
    /// The change that the command would make, and the members whose votes would decide then.
    async fn preview(&self, global: &Global) -> Result<String, Failure> {
        let client = global.client()?;
        let members = async || Ok::<_, Failure>(client.member_list().await?.members);
        match &self.command {
            MemberCommand::Add { arguments, peer_urls, learner } => {
                let (name, urls) = (new_name(arguments)?, urls(peer_urls)?);
                let members = members().await?;
                if members.iter().any(|at| at.peer_ur_ls.iter().any(|url| urls.contains(url))) {
                    return Err(Error::Etcd(EtcdError::PeerURLExist).into());
                }
                let votes = voters(&members) + usize::from(!learner);
                Ok(format!("add member {name} with the peer URLs {peer_urls}; {}", majority(votes)))
            }
            MemberCommand::Remove { arguments } => {
                let members = members().await?;
                let gone = find(&members, member(arguments)?)?;
                let votes = voters(&members) - usize::from(!gone.is_learner);
                Ok(format!("remove member {}; {}", shown(gone), majority(votes)))
            }
            MemberCommand::Update { arguments, peer_urls } => {
                let (members, _) = (members().await?, urls(peer_urls)?);
                let changed = find(&members, member(arguments)?)?;
                let (name, old) = (shown(changed), changed.peer_ur_ls.join(","));
                Ok(format!("change the peer URLs of member {name} from {old} to {peer_urls}"))
            }
            MemberCommand::Promote { arguments } => {
                let members = members().await?;
                let learner = find(&members, member(arguments)?)?;
                if !learner.is_learner {
                    return Err(Error::Etcd(EtcdError::MemberNotLearner).into());
                }
                Ok(format!("promote member {}; {}", shown(learner), majority(voters(&members) + 1)))
            }
            MemberCommand::List { .. }
            | MemberCommand::Token(_)
            | MemberCommand::Join(_)
            | MemberCommand::Replace(_) => Err(no_dry_run()),
        }
    }
}

fn find(members: &[pb::Member], id: u64) -> Result<&pb::Member, Failure> {
    let found = members.iter().find(|member| member.id == id);
    found.ok_or_else(|| Error::Etcd(EtcdError::MemberNotFound).into())
}

fn shown(member: &pb::Member) -> String {
    let name = if member.name.is_empty() { "not started" } else { &member.name };
    format!("{:x} ({name})", member.id)
}

fn voters(members: &[pb::Member]) -> usize {
    members.iter().filter(|member| !member.is_learner).count()
}

/// Says how many members vote after the change, and how many of them must run.
fn majority(voters: usize) -> String {
    match voters {
        0 => "then no member is left to serve".to_owned(),
        1 => "then one member votes, and must be running".to_owned(),
        _ => format!("then {voters} members vote, and {} of them must be running", voters / 2 + 1),
    }
}

async fn list(global: &Global, consistency: &str) -> Result<Vec<u8>, Failure> {
    global.printer.allow(&ALL_FORMATS)?;
    let client = global.client()?;
    let members = match consistency {
        "l" => client.member_list().await?,
        "s" => client.member_list_serializable().await?,
        other => return Err(Failure::bad_feature(format!("unknown consistency flag {other:?}"))),
    };
    Ok(print::list(global.printer, &members))
}

async fn add(
    global: &Global,
    arguments: &[String],
    peer_urls: String,
    is_learner: bool,
) -> Result<Vec<u8>, Failure> {
    let name = new_name(arguments)?.clone();
    let peer_ur_ls = urls(&peer_urls)?;
    global.printer.allow(&CHANGE_FORMATS)?;
    let request = MemberAddRequest { peer_ur_ls, is_learner };
    let response = global.client()?.member_add(request).await?;
    Ok(print::added(global.printer, &response, &name, &peer_urls))
}

fn new_name(arguments: &[String]) -> Result<&String, Failure> {
    match arguments {
        [] => Err(Failure::bad_args("member name not provided")),
        [name] => Ok(name),
        [..] => Err(Failure::bad_args(too_many(arguments))),
    }
}

/// The error for too many arguments. It hints at a forgotten flag.
fn too_many(arguments: &[String]) -> String {
    let is_url = |word: &&String| word.to_lowercase().starts_with("http");
    let urls = arguments.iter().filter(is_url);
    let hints = urls.map(|url| format!(", did you mean --peer-urls={}", shell::urls(url)));
    format!("too many arguments{}", hints.collect::<String>())
}

async fn remove(global: &Global, arguments: &[String]) -> Result<Vec<u8>, Failure> {
    let id = member(arguments)?;
    global.printer.allow(&CHANGE_FORMATS)?;
    let answer = global.client()?.member_remove(MemberRemoveRequest { id }).await?;
    let members = MemberListResponse { header: answer.header, members: answer.members };
    Ok(print::changed(global.printer, id, "removed from", &members))
}

async fn update(
    global: &Global,
    arguments: &[String],
    peer_urls: &str,
) -> Result<Vec<u8>, Failure> {
    let id = member(arguments)?;
    let peer_ur_ls = urls(peer_urls)?;
    global.printer.allow(&CHANGE_FORMATS)?;
    let answer = global.client()?.member_update(MemberUpdateRequest { id, peer_ur_ls }).await?;
    let members = MemberListResponse { header: answer.header, members: answer.members };
    Ok(print::changed(global.printer, id, "updated in", &members))
}

async fn promote(global: &Global, arguments: &[String]) -> Result<Vec<u8>, Failure> {
    let id = member(arguments)?;
    global.printer.allow(&CHANGE_FORMATS)?;
    let answer = global.client()?.member_promote(MemberPromoteRequest { id }).await?;
    let members = MemberListResponse { header: answer.header, members: answer.members };
    Ok(print::changed(global.printer, id, "promoted in", &members))
}

fn urls(list: &str) -> Result<Vec<String>, Failure> {
    if list.is_empty() {
        return Err(Failure::bad_args("member peer urls not provided"));
    }
    Ok(list.split(',').map(str::to_owned).collect())
}

fn member(arguments: &[String]) -> Result<u64, Failure> {
    let [id] = arguments else { return Err(Failure::bad_args("member ID is not provided")) };
    number::member(id).map_err(|reason| {
        Failure::bad_args(format!("bad member ID arg ({reason}), expecting ID in Hex"))
    })
}
