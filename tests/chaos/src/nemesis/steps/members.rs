//! Members that are added, promoted, moved and removed, also with wrong flags.

use anyhow::{Context as _, Result, ensure};
use kvd_client::{Error, EtcdError};
use kvd_cluster::Member;
use kvd_proto::etcdserverpb::{MemberPromoteRequest, MemberUpdateRequest};

use super::{Nemesis, Refusal, SOME_WRITES};
use crate::cluster::{Guest, RECOVERY_TIME, flags};
use crate::fault::Fault;

impl Nemesis<'_> {
    pub(super) fn replace(&mut self, at: usize) -> Result<()> {
        let guest = self.join(at, false)?;
        let url = self.member(at).peer_url().to_owned();
        self.cluster.retry(RECOVERY_TIME, || self.cluster.remove(&url)).context("removing it")?;
        self.take_seat_back(at, guest)
    }

    /// With `--print`, so that the new process is started like all others.
    pub(super) fn replace_by_kvctl(&mut self, at: usize) -> Result<()> {
        let endpoints = format!("--endpoints={}", self.cluster.options.endpoints.join(","));
        let token = self.kvctl(&["member", "token", &endpoints])?;
        let guest = self.cluster.guest(at, &self.shared.orders.server);
        let (old, new) = (format!("m{at}"), format!("--name={}", guest.name));
        let data_dir = format!("--data-dir={}", guest.data_dir.display());
        let urls = [("peer", &guest.peer_url), ("client", &guest.client_url)];
        let [peer, client] = urls.map(|(kind, url)| format!("--{kind}-url={url}"));
        let words = ["member", "replace", &old, token.trim(), &new, &data_dir, &peer, &client];
        let printed = self.kvctl(&[&words[..], &["--print"]].concat())?.replace(['\'', '"'], "");
        let list = printed.split_whitespace().find_map(|it| it.strip_prefix("--initial-cluster="));
        let guest = start(guest, list.context("kvctl printed no --initial-cluster")?, None)?;
        guest.wait_ready()?;
        // kvctl waits until the new member votes, and removes the old one.
        let said = self.kvctl(&words)?;
        ensure!(said.contains("took the place of"), "kvctl said: {said}");
        self.take_seat_back(at, guest)
    }

    pub(super) fn grow(&mut self, order: &[usize]) -> Result<()> {
        let guests = [self.join(order[0], false)?, self.join(order[1], false)?];
        self.wait_writes(SOME_WRITES)?;
        guests.into_iter().try_for_each(|guest| self.dismiss(guest))
    }

    pub(super) fn learn(&mut self, host: usize, is_promoted: bool) -> Result<()> {
        let guest = self.join(host, true)?;
        if is_promoted {
            let promoted = self.cluster.retry(RECOVERY_TIME, || {
                let id = self.cluster.id(guest.peer_url())?.context("it is not listed")?;
                match self
                    .runtime
                    .block_on(self.cluster.client.member_promote(MemberPromoteRequest { id }))
                {
                    Ok(_) | Err(Error::Etcd(EtcdError::MemberNotLearner)) => Ok(true),
                    Err(error) => Err(error.into()),
                }
            });
            promoted.context("promoting the learner")?;
            self.wait_voting(guest.peer_url())?;
        }
        self.wait_writes(SOME_WRITES)?;
        self.dismiss(guest)
    }

    /// Moves a member to another peer URL, and back.
    pub(super) fn change_url(&mut self, at: usize, updates_first: bool) -> Result<()> {
        let home = self.member(at).peer_url().to_owned();
        let mut id = None;
        self.cluster.retry(RECOVERY_TIME, || {
            id = self.cluster.id(&home)?;
            Ok(true)
        })?;
        let id = id.context("it is not listed")?;
        for url in [self.cluster.spare_url(at, 1), home] {
            if updates_first {
                self.update_url(id, &url)?;
            }
            self.stop(at)?;
            self.set_flag(at, "listen-peer-urls", &url);
            self.set_flag(at, "initial-advertise-peer-urls", &url);
            self.member(at).spawn()?;
            if !updates_first {
                self.update_url(id, &url)?;
            }
            self.cluster.wait_serving(at, RECOVERY_TIME)?;
            self.wait_writes(SOME_WRITES)?;
        }
        Ok(())
    }

    fn update_url(&self, id: u64, url: &str) -> Result<()> {
        let updated = self.cluster.retry(RECOVERY_TIME, || {
            let request = MemberUpdateRequest { id, peer_ur_ls: vec![url.to_owned()] };
            self.runtime.block_on(self.cluster.client.member_update(request))?;
            Ok(true)
        });
        updated.context("updating the URL")
    }

    /// A new member is started with a wrong flag. If it refuses, the right flags must work on the same folder.
    pub(super) fn join_wrongly(&mut self, host: usize, fault: Fault) -> Result<Refusal> {
        let stranger =
            (fault == Fault::JoinElsewhere).then(|| self.found_stranger(host)).transpose()?;
        let guest = self.cluster.guest(host, &self.shared.orders.server);
        let right = self.cluster.add(&guest.name, &guest.peer_url, false)?;
        let own = format!("{}={}", guest.name, guest.peer_url);
        let wrong = match (fault, &stranger) {
            (_, Some(it)) => ("initial-cluster", format!("{}={},{own}", it.name(), it.peer_url())),
            (Fault::JoinAsNew, _) => ("initial-cluster-state", "new".to_owned()),
            (Fault::JoinWrongToken, _) => {
                ("initial-cluster-token", "of-another-cluster".to_owned())
            }
            _ => {
                let rest = right.split(',').filter(|it| !it.starts_with(&format!("m{host}=")));
                ("initial-cluster", rest.collect::<Vec<_>>().join(","))
            }
        };
        let mut guest = start(guest, &right, Some(wrong))?;
        let refusal = self.answer_of(&guest)?;
        if refusal.is_some() {
            flags::remove(guest.arguments_mut(), "initial-cluster-token");
            flags::set(guest.arguments_mut(), "initial-cluster", right);
            flags::set(guest.arguments_mut(), "initial-cluster-state", "existing");
            guest.restart().context("with the right flags")?;
        }
        self.wait_voting(guest.peer_url())?;
        self.probe(&guest)?;
        self.dismiss(guest).map(|()| refusal)
    }

    /// Starts another cluster, of one member.
    fn found_stranger(&mut self, host: usize) -> Result<Member> {
        let mut guest = self.cluster.guest(host, &self.shared.orders.server);
        guest.plan.arguments.retain(|flag| !flag.starts_with("--backup"));
        let list = format!("{}={}", guest.name, guest.peer_url);
        let stranger = start(guest, &list, Some(("initial-cluster-state", "new".to_owned())))?;
        stranger.wait_ready().map(|()| stranger)
    }

    /// Adds a guest; returns once it serves, and votes unless it is a learner.
    fn join(&mut self, host: usize, is_learner: bool) -> Result<Member> {
        let guest = self.cluster.guest(host, &self.shared.orders.server);
        let list = self.cluster.add(&guest.name, &guest.peer_url, is_learner)?;
        let guest = start(guest, &list, None)?;
        guest.wait_ready()?;
        if !is_learner {
            self.wait_voting(guest.peer_url())?;
        }
        Ok(guest)
    }

    /// Removes a guest, which must end by itself with a reason.
    fn dismiss(&self, mut guest: Member) -> Result<()> {
        let removed = self.cluster.retry(RECOVERY_TIME, || self.cluster.remove(guest.peer_url()));
        removed.with_context(|| format!("removing {}", guest.name()))?;
        guest.wait_end()?;
        self.reason_of(&guest)?;
        Ok(std::fs::remove_dir_all(guest.data_dir())?)
    }

    /// A removed member must end by itself with a reason. A new one then takes its place, and the guest leaves.
    fn take_seat_back(&mut self, at: usize, guest: Member) -> Result<()> {
        self.member(at).wait_end()?;
        self.reason_of(&self.cluster.seats[at].member)?;
        self.wait_writes(SOME_WRITES)?;
        self.rejoin(at)?;
        self.dismiss(guest)
    }

    /// Puts a new member in the place of one that is gone.
    pub(super) fn rejoin(&mut self, at: usize) -> Result<()> {
        self.cluster.replace(at, &self.shared.orders.server)?;
        self.wait_voting(self.cluster.seats[at].member.peer_url())
    }
}

/// Starts a guest that joins these members, unless one other flag says otherwise.
fn start(mut guest: Guest, list: &str, other: Option<(&str, String)>) -> Result<Member> {
    let arguments = &mut guest.plan.arguments;
    flags::set(arguments, "initial-cluster", list);
    flags::set(arguments, "initial-cluster-state", "existing");
    if let Some((name, value)) = other {
        flags::set(arguments, name, value);
    }
    guest.plan.start()
}
