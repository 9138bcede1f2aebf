//! Removes and adds members, as an operator does with etcd's API. Each step can be repeated, because its outcome may be
//! unknown.

use std::path::Path;

use anyhow::Context as _;
use kvd_client::Client;
use kvd_proto::etcdserverpb::{Member, MemberAddRequest, MemberRemoveRequest};
use kvd_proto::members::Part;

use super::{ADMIN_TIMEOUT, Cluster, RECOVERY_TIME, flags};

impl Cluster {
    /// Tries once to remove the member with this peer URL; returns true if there is none.
    pub(crate) fn remove(&self, url: &str) -> anyhow::Result<bool> {
        let client = self.client_without(url)?;
        let Some(id) = self.id(url)? else { return Ok(true) };
        self.runtime.block_on(client.member_remove(MemberRemoveRequest { id }))?;
        Ok(true)
    }

    /// Replaces a member by a new one without data, and waits until that serves.
    ///
    /// The new member runs `program`, also in place of an older release: once the last older member has left, a cluster
    /// may write entries that an older release cannot read.
    pub(crate) fn replace(&mut self, at: usize, program: &Path) -> anyhow::Result<()> {
        self.seats[at].member.kill()?;
        let url = self.seats[at].member.peer_url().to_owned();
        self.retry(RECOVERY_TIME, || self.remove(&url))
            .with_context(|| format!("removing m{at}"))?;
        let list = self.add(&format!("m{at}"), &url, false)?;
        self.wipe(at)?;
        let command = self.command(at, program);
        let member = &mut self.seats[at].member;
        member.set_program(command);
        flags::set(member.arguments_mut(), "initial-cluster", list);
        flags::set(member.arguments_mut(), "initial-cluster-state", "existing");
        member.spawn()?;
        self.wait_serving(at, RECOVERY_TIME)
    }

    /// Adds a member; returns its `--initial-cluster`.
    pub(crate) fn add(&self, name: &str, url: &str, is_learner: bool) -> anyhow::Result<String> {
        let client = self.client_without(url)?;
        let mut members = Vec::new();
        let added = self.retry(RECOVERY_TIME, || {
            members = self.runtime.block_on(client.member_list())?.members;
            if members.iter().any(|it| has(it, url)) {
                return Ok(true);
            }
            let request = MemberAddRequest { peer_ur_ls: vec![url.to_owned()], is_learner };
            self.runtime.block_on(client.member_add(request))?;
            Ok(false)
        });
        added.with_context(|| format!("adding {name}"))?;
        // A new member ends if it asks one that has not applied the addition yet.
        for (at, seat) in self.seats.iter().enumerate() {
            self.retry(RECOVERY_TIME, || {
                if seat.member.has_ended() {
                    return Ok(true);
                }
                let listed = self.runtime.block_on(self.client(at)?.member_list_serializable())?;
                Ok(listed.members.iter().any(|it| it.name.is_empty() && has(it, url)))
            })?;
        }
        let entry = |it: &Member| {
            format!("{}={}", if has(it, url) { name } else { &it.name }, it.peer_ur_ls.join(","))
        };
        Ok(members.iter().map(entry).collect::<Vec<_>>().join(","))
    }

    /// Waits until kvd lets the member with this peer URL vote. It does so only once that has caught up.
    pub(crate) fn wait_voting(&self, url: &str) -> anyhow::Result<()> {
        let voting = self.retry(RECOVERY_TIME, || {
            let (id, progress) =
                (self.id(url)?, self.runtime.block_on(self.client.member_progress())?);
            Ok(progress
                .members
                .iter()
                .any(|it| Some(it.member_id) == id && it.part() == Part::Voter))
        });
        voting.with_context(|| format!("{url} does not vote"))
    }

    /// The id of the member with this peer URL.
    pub(crate) fn id(&self, url: &str) -> anyhow::Result<Option<u64>> {
        let members = self.runtime.block_on(self.client_without(url)?.member_list())?.members;
        Ok(members.iter().find(|it| has(it, url)).map(|it| it.id))
    }

    /// A client of the members that have another peer URL.
    fn client_without(&self, url: &str) -> anyhow::Result<Client> {
        let mut options = self.options.clone().request_timeout(ADMIN_TIMEOUT);
        let others = self.seats.iter().map(|seat| &seat.member).filter(|it| it.peer_url() != url);
        options.endpoints = others.map(|it| it.client_url().to_owned()).collect();
        Ok(Client::lazy(options)?)
    }
}

fn has(member: &Member, url: &str) -> bool {
    member.peer_ur_ls.iter().any(|it| it == url)
}
