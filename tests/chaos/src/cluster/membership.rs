//! Removes and adds members, as an operator does with etcd's API. Each step can be repeated, because its outcome may be
//! unknown.

use std::path::Path;

use anyhow::Context as _;
use kvd_client::Client;
use kvd_proto::etcdserverpb::{MemberAddRequest, MemberRemoveRequest};

use super::{ADMIN_TIMEOUT, Cluster, RECOVERY_TIME};

impl Cluster {
    /// Tries once to remove a member; returns true if it is no member.
    pub(crate) fn remove(&self, at: usize) -> anyhow::Result<bool> {
        let client = self.client_without(at)?;
        let Some(id) = self.id(&client, at)? else { return Ok(true) };
        self.runtime.block_on(client.member_remove(MemberRemoveRequest { id }))?;
        Ok(true)
    }

    /// Replaces a member by a new one without data, and waits until that serves.
    ///
    /// The new member runs `program`, also in place of an older release: once the last older member has left, a cluster
    /// may write entries that an older release cannot read.
    pub(crate) fn replace(&mut self, at: usize, program: &Path) -> anyhow::Result<()> {
        self.seats[at].member.kill()?;
        self.retry(RECOVERY_TIME, || self.remove(at)).with_context(|| format!("removing m{at}"))?;
        self.retry(RECOVERY_TIME, || self.add(at)).with_context(|| format!("adding m{at}"))?;
        self.wipe(at)?;
        let command = self.command(at, program);
        let member = &mut self.seats[at].member;
        member.set_program(command);
        member.arguments_mut().retain(|flag| !flag.starts_with("--initial-cluster-state="));
        member.arguments_mut().push("--initial-cluster-state=existing".to_owned());
        // A new member ends if it asks one that has not applied the addition yet.
        let url = self.seats[at].member.peer_url();
        for other in (0..self.seats.len()).filter(|other| *other != at) {
            self.retry(RECOVERY_TIME, || {
                let listed =
                    self.runtime.block_on(self.client(other)?.member_list_serializable())?;
                Ok(listed.members.iter().any(|it| it.name.is_empty() && it.peer_ur_ls == [url]))
            })?;
        }
        self.seats[at].member.spawn()?;
        self.wait_serving(at, RECOVERY_TIME)
    }

    fn add(&self, at: usize) -> anyhow::Result<bool> {
        let client = self.client_without(at)?;
        if self.id(&client, at)?.is_none() {
            let peer_urls = vec![self.seats[at].member.peer_url().to_owned()];
            let request = MemberAddRequest { peer_ur_ls: peer_urls, is_learner: false };
            self.runtime.block_on(client.member_add(request))?;
        }
        Ok(true)
    }

    /// The id of the member with this seat's peer URL.
    fn id(&self, client: &Client, at: usize) -> anyhow::Result<Option<u64>> {
        let url = self.seats[at].member.peer_url();
        let members = self.runtime.block_on(client.member_list())?.members;
        Ok(members.iter().find(|it| it.peer_ur_ls.iter().any(|it| it == url)).map(|it| it.id))
    }

    fn client_without(&self, at: usize) -> anyhow::Result<Client> {
        let mut options = self.options.clone().request_timeout(ADMIN_TIMEOUT);
        options.endpoints.remove(at);
        Ok(Client::lazy(options)?)
    }
}
