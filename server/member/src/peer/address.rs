//! Where the other members are reached: at the address in the state, unless they answer only elsewhere.
//!
//! An operator may change a member's peer URL before the member is restarted, or restart it elsewhere before the
//! cluster is told. Either way it must stay reachable, above all if it leads.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use kvd_core::ids::MemberId;
use kvd_core::mutants::{Mutant, active};
use kvd_proto::peer::{HelloRequest, MemberInfo};

use super::pool::{Peers, ask_stranger};

/// The address of a member.
#[derive(Default)]
pub(super) struct Address {
    urls: Vec<String>,
    /// The address in the state, if the member does not answer there yet.
    next: Option<Vec<String>>,
}

impl Peers {
    /// The address of a member; `otherwise` is used until the state is open. If the state names another address than
    /// the one in use, the old one stays in use until the member answers at the new one.
    pub(super) fn address(&self, member: MemberId, otherwise: &[String]) -> Vec<String> {
        let told = self.told_urls(member).unwrap_or_else(|| otherwise.to_vec());
        let mut table = self.table();
        let address = &mut table.entry(member).or_default().address;
        if told.is_empty() {
            return address.urls.clone();
        } else if address.urls.is_empty() || address.urls == told || active(Mutant::AddressBelieved)
        {
            *address = Address { urls: told, next: None };
        } else if address.next.as_ref() != Some(&told) {
            address.next = Some(told.clone());
            tokio::spawn(self.clone().follow(member, told));
        }
        address.urls.clone()
    }

    /// The address of a member in the state.
    fn told_urls(&self, member: MemberId) -> Option<Vec<String>> {
        self.inner.directory.get().and_then(|known| (known.peer_urls)(member))
    }

    /// Waits until a member answers at the address in the state, then uses that address.
    async fn follow(self, member: MemberId, urls: Vec<String>) {
        while self.told_urls(member).as_ref() == Some(&urls) {
            if self.answers(member, &urls).await {
                return self.move_to(member, urls);
            }
            tokio::time::sleep(self.timing().tick()).await;
        }
    }

    /// A member says that it is reached at `urls`: they are used if it answers there, and no longer at the old address.
    pub(crate) fn heard_at(&self, member: MemberId, urls: Vec<String>) {
        let used = self.address(member, &[]);
        if urls.is_empty() || used == urls {
            return;
        }
        let peers = self.clone();
        tokio::spawn(async move {
            if !peers.answers(member, &used).await && peers.answers(member, &urls).await {
                peers.move_to(member, urls);
            }
        });
    }

    /// Tells each of these members the addresses of all, for the case that none knows where to greet another. Returns
    /// those that have answered at their address.
    pub(crate) async fn announce(
        &self,
        members: &BTreeMap<MemberId, Vec<String>>,
    ) -> Vec<MemberId> {
        let info = |(id, urls): (&MemberId, &Vec<String>)| MemberInfo {
            member_id: id.0,
            peer_urls: urls.clone(),
            started: true,
        };
        let told = members.iter().map(async |(id, urls)| {
            self.tell(*id, urls, members.iter().map(info).collect()).await.then_some(*id)
        });
        join_all(told).await.into_iter().flatten().collect()
    }

    /// Whether this very member answers there. The question does not give this member's own address: otherwise the
    /// other member would ask back, without end.
    async fn answers(&self, member: MemberId, urls: &[String]) -> bool {
        self.tell(member, urls, Vec::new()).await
    }

    async fn tell(&self, member: MemberId, urls: &[String], moved: Vec<MemberInfo>) -> bool {
        let question = HelloRequest { peer_urls: Vec::new(), moved, ..self.greeting() };
        let question = self.request(member, question);
        let hello = |mut there: super::pool::Client| async move { there.hello(question).await };
        ask_stranger(&self.inner.dialer, urls, hello).await.is_ok()
    }

    fn move_to(&self, member: MemberId, urls: Vec<String>) {
        tracing::info!(%member, urls = urls.join(","), "this member is reached at another address");
        self.change(member, |it| it.address = Address { urls, next: None });
        self.hurry();
    }
}
