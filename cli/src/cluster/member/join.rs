//! `member join` and `member replace`: add a new member with one command, run on its own host.
//!
//! Each step is visible in the cluster, so an interrupted command can be run again and continues where it stopped. It
//! finds the member by its peer URL, does not start a running member again, and does not remove a member that has left
//! already.
//!
//! `replace` names the member that leaves, which need not answer. So a dead member can be replaced before it is removed,
//! and the cluster never has one member less.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use clap::Args;
use kvd_client::proto::etcdserverpb::{Member, MemberAddRequest, MemberRemoveRequest};
use kvd_client::proto::members::{MemberAddForRequest, MemberProgress, Part, ProgressReply};
use kvd_client::{Client, Error, EtcdError};

use self::process::{Process, flags, shown};
use super::Outcome;
use super::token::Invitation;
use crate::compat::name::Name;
use crate::failure::Failure;
use crate::global::Global;
use crate::output;
use crate::output::progress::Progress;
use crate::output::terminal::inline;
use crate::system::Signals;

mod process;

/// Pause between two checks of the member's progress.
const LOOK: Duration = Duration::from_millis(200);

/// Command-line arguments.
#[derive(Args)]
pub(super) struct Join {
    #[command(flatten)]
    host: Host,
}

/// Command-line arguments.
#[derive(Args)]
pub(super) struct Replace {
    /// Member to replace: its ID in hexadecimal, or its name
    #[arg(value_name = "ID|NAME")]
    old: String,
    #[command(flatten)]
    host: Host,
}

/// The host of the new member.
#[derive(Args)]
struct Host {
    /// Token that `kvctl member token` printed
    #[arg(value_name = "TOKEN")]
    token: String,
    /// Name of the new member
    #[arg(long)]
    name: String,
    /// Data directory [default: NAME.kvd]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// URL at which the other members reach it
    #[arg(long, value_name = "URL")]
    peer_url: String,
    /// URL at which clients reach it [default: port 2379 on the host of the peer URL]
    #[arg(long, value_name = "URL")]
    client_url: Option<String>,
    /// Add the member, but print the command that starts kvd instead of running it
    #[arg(long)]
    print: bool,
    /// Further flags for kvd
    #[arg(last = true, value_name = "FLAG")]
    flags: Vec<String>,
}

impl Join {
    pub(super) async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        self.host.take_part(global, None).await
    }
}

impl Replace {
    pub(super) async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        self.host.take_part(global, Some(&self.old)).await
    }
}

impl Host {
    async fn take_part(self, global: &Global, old: Option<&str>) -> Result<Outcome, Failure> {
        let invitation: Invitation = self.token.parse()?;
        let client = invitation.client(global)?;
        let list = client.member_list().await?;
        let cluster = list.header.unwrap_or_default().cluster_id;
        if cluster != invitation.cluster_id {
            let wanted = invitation.cluster_id;
            let text =
                format!("the token is for cluster {wanted:x}, but cluster {cluster:x} answered");
            return Err(Failure::error(text));
        }
        let known = list.members.iter().find(|it| it.peer_ur_ls.contains(&self.peer_url)).cloned();
        let leaving = old.map(|old| leaving(&list.members, known.as_ref(), old)).transpose()?;
        let (own, members) = match known {
            Some(own) => (own, list.members),
            None => self.add(&client, leaving.flatten()).await?,
        };
        let flags = flags(&self, own.id, &members);
        if self.print {
            return Ok(Outcome::printed(format!("{}\n", shown(&flags))));
        }
        let joining = Joining {
            called: global.called,
            client,
            own: own.id,
            name: self.name,
            flags,
            leaving: leaving.flatten(),
            process: None,
            told: String::new(),
            begun: Instant::now(),
            progress: Some(Progress::new(global.called, "waiting until the member votes")),
        };
        joining.run().await
    }

    /// Adds the member as a voter; it votes once it has caught up.
    async fn add(
        &self,
        client: &Client,
        leaving: Option<u64>,
    ) -> Result<(Member, Vec<Member>), Failure> {
        let peer_urls = vec![self.peer_url.clone()];
        let added = match leaving {
            Some(leaving) => {
                client.member_add_for(MemberAddForRequest { peer_urls, leaving }).await?
            }
            None => {
                let request = MemberAddRequest { peer_ur_ls: peer_urls, is_learner: false };
                client.member_add(request).await?
            }
        };
        let own = added.member.ok_or_else(|| Failure::error("the answer names no member"))?;
        Ok((own, added.members))
    }
}

/// The id of the member to remove. `None` if it has left already: then the new member exists, and may have the same
/// name.
fn leaving(members: &[Member], own: Option<&Member>, old: &str) -> Result<Option<u64>, Failure> {
    let own = own.map(|own| own.id);
    let is_old = |member: &&Member| member.name == old || format!("{:x}", member.id) == old;
    let others = members.iter().filter(|member| Some(member.id) != own);
    match others.filter(is_old).collect::<Vec<_>>().as_slice() {
        [one] => Ok(Some(one.id)),
        [] if own.is_some() => Ok(None),
        [] => Err(Failure::error(format!("there is no member {old}"))),
        [..] => Err(Failure::error(format!("several members are called {old}: use the ID"))),
    }
}

/// A member that does not vote yet, and what to do when it does.
struct Joining {
    called: Name,
    client: Client,
    own: u64,
    name: String,
    flags: Vec<String>,
    /// The member to remove when this one votes.
    leaving: Option<u64>,
    /// The process that this command started; `None` if the member was running already.
    process: Option<Process>,
    /// The last message that was printed.
    told: String,
    begun: Instant,
    /// Ends when the process starts, because that writes to the same terminal.
    progress: Option<Progress>,
}

impl Joining {
    async fn run(mut self) -> Result<Outcome, Failure> {
        let mut signals = Signals::new()?;
        let mut is_done = false;
        loop {
            if let Some(process) = &mut self.process
                && let Some(code) = process.ended()?
            {
                return Ok(Outcome { code, ..Outcome::printed("") });
            }
            if !is_done && let ControlFlow::Break(()) = self.step().await? {
                is_done = true;
            }
            if is_done && self.process.is_none() {
                return Ok(Outcome::printed(""));
            }
            tokio::select! {
                () = tokio::time::sleep(LOOK) => {}
                number = signals.next() => match &self.process {
                    Some(process) => process.signal(number),
                    None => return Err(Failure::error("context canceled")),
                },
            }
        }
    }

    /// Breaks when there is nothing left to do.
    async fn step(&mut self) -> Result<ControlFlow<()>, Failure> {
        let progress = match self.client.member_progress().await {
            Ok(progress) => progress,
            // Waits even if the cluster has no leader, because it may get one.
            Err(error) => return self.wait(&error.to_string()),
        };
        let Some(own) = progress.members.iter().find(|member| member.member_id == self.own) else {
            return self.wait("it is no longer a member");
        };
        match runs(own, self.begun.elapsed()) {
            Some(true) if own.part() == Part::Voter => {
                self.say("votes")?;
                return self.dismiss().await;
            }
            Some(false) if self.process.is_none() => {
                self.progress = None;
                self.process = Some(Process::start(&self.flags)?);
            }
            _ => {}
        }
        self.say(&lacks(own, &progress))?;
        Ok(ControlFlow::Continue(()))
    }

    /// The old member is removed only now, when the new one votes.
    async fn dismiss(&mut self) -> Result<ControlFlow<()>, Failure> {
        let Some(id) = self.leaving else { return Ok(ControlFlow::Break(())) };
        match self.client.member_remove(MemberRemoveRequest { id }).await {
            Ok(_) | Err(Error::Etcd(EtcdError::MemberNotFound)) => {
                self.say(&format!("took the place of {id:x}"))?;
                Ok(ControlFlow::Break(()))
            }
            Err(error) => self.wait(&format!("{id:x} cannot be removed yet: {error}")),
        }
    }

    fn wait(&mut self, reason: &str) -> Result<ControlFlow<()>, Failure> {
        self.say(&format!("is waiting: {reason}"))?;
        Ok(ControlFlow::Continue(()))
    }

    /// Prints a message, unless it was the last one.
    fn say(&mut self, what: &str) -> Result<(), Failure> {
        if self.told != what {
            what.clone_into(&mut self.told);
            // If the reader of stdout is gone, the member must still be added.
            let line = inline(format!("{} {what}", self.name)) + "\n";
            output::offer(self.called, line.as_bytes())?;
        }
        Ok(())
    }
}

/// Whether the member runs, which it does if the leader has heard from it lately. `None` if that was before this
/// command began: it may have been killed just before.
fn runs(member: &MemberProgress, since_begun: Duration) -> Option<bool> {
    const SILENCE_MAX: Duration = Duration::from_secs(3);
    match member.silent_ms.map(Duration::from_millis) {
        Some(silent) if silent <= SILENCE_MAX => (silent < since_begun).then_some(true),
        _ => Some(false),
    }
}

/// Why the member does not vote yet.
fn lacks(member: &MemberProgress, progress: &ProgressReply) -> String {
    match member.snapshot {
        Some(snapshot) => {
            format!("is receiving a snapshot, {} MB so far", snapshot.sent_bytes >> 20)
        }
        None if member.matched == 0 => "is starting".to_owned(),
        None if member.part() == Part::Learner => {
            "is a learner: run `kvctl member promote` to make it a voter".to_owned()
        }
        None => format!("is {} entries behind", progress.last.saturating_sub(member.matched)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_answered_once_and_fell_silent_does_not_run() {
        let silent = |ms| MemberProgress { silent_ms: Some(ms), ..MemberProgress::default() };
        assert_eq!(runs(&silent(100), Duration::from_secs(1)), Some(true));
        assert_eq!(runs(&silent(2_000), Duration::from_secs(1)), None);
        assert_eq!(runs(&silent(9_000), Duration::from_secs(10)), Some(false));
    }
}
