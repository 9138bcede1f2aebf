//! The membership changes while clients write and members die: no data is lost, and each change happens completely or
//! not at all.

use anyhow::{Context as _, bail, ensure};
use kvd_client::proto::etcdserverpb::{
    Member, MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
};
use kvd_client::{Error, EtcdError};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait;
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::load::{Load, Shape};
use kvd_tests::fault::refusal::Refusal;
use kvd_tests::fault::steady;

fn shape(prefix: &str) -> Shape {
    Shape { prefix: prefix.to_owned(), writers: 4, value_bytes: 200 }
}

fn members(caller: &Caller) -> anyhow::Result<Vec<Member>> {
    Ok(caller.run(|client| async move { client.member_list().await })?.members)
}

fn add(caller: &Caller, peer_url: &str, is_learner: bool) -> Result<Member, Error> {
    let request = MemberAddRequest { peer_ur_ls: vec![peer_url.to_owned()], is_learner };
    let reply = caller.run(|client| async move { client.member_add(request).await })?;
    Ok(reply.member.unwrap_or_default())
}

fn remove(caller: &Caller, member: u64) -> Result<(), Error> {
    let request = MemberRemoveRequest { id: member };
    caller.run(|client| async move { client.member_remove(request).await }).map(drop)
}

/// The id of the member at an index.
fn id(caller: &Caller, cluster: &Cluster, at: usize) -> anyhow::Result<u64> {
    let status = caller.status(cluster.members()[at].client_url())?;
    Ok(status.header.context("a header")?.member_id)
}

/// Adds a voting member and starts it; returns when it serves.
fn grow(caller: &Caller, cluster: &mut Cluster, others: &[usize]) -> anyhow::Result<usize> {
    let place = cluster.place()?;
    add(caller, &place.peer_url(), false)?;
    let at = cluster.join(&place, others, &steady())?;
    cluster.members()[at].wait_ready()?;
    Ok(at)
}

/// Waits until the leader logged that a member votes.
fn votes(cluster: &Cluster, member: u64) -> anyhow::Result<()> {
    let text = format!("\"member\":\"{member:x}\"");
    wait::until("it votes", || {
        let logged = cluster.members().iter().flat_map(|member| member.log());
        let mut logged = logged.filter(|line| line.contains("has caught up and is now a voter"));
        Ok(logged.any(|line| line.contains(&text)))
    })
}

fn endpoints(cluster: &Cluster, of: &[usize]) -> Vec<String> {
    of.iter().map(|at| cluster.members()[*at].client_url().to_owned()).collect()
}

/// One member becomes three. Then the first, which leads, is removed for good, and a new one takes its place. Clients
/// continue all the time.
#[test]
fn every_member_is_replaced_under_load() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 1, &steady())?;
    let first = Caller::new(&cluster.endpoints())?;
    let early = Load::start(&cluster.endpoints(), shape("a"))?;
    early.wait_acknowledged(200)?;
    for others in [&[0][..], &[0, 1]] {
        let at = grow(&first, &mut cluster, others)?;
        votes(&cluster, id(&first, &cluster, at)?)?;
        early.wait_acknowledged(100)?;
    }
    let listed = members(&first)?;
    ensure!(
        listed.iter().all(|member| !member.name.is_empty() && !member.is_learner),
        "{listed:?}"
    );
    let mut ledger = early.stop()?;

    let old = id(&first, &cluster, 0)?;
    let rest = endpoints(&cluster, &[1, 2]);
    let caller = Caller::new(&rest)?;
    ensure!(first.leader()? == 0, "the first one led all the time");
    let load = Load::start(&rest, shape("b"))?;
    load.wait_acknowledged(100)?;
    remove(&caller, old)?;
    let end = cluster.member(0).wait_end()?;
    ensure!(end.success(), "a removed member ended with {end:?}:\n{}", cluster.members()[0].tail());
    load.wait_acknowledged(100)?;
    let again = Refusal::of(Program::kvd()?.path(), cluster.members()[0].arguments(), None)?;
    ensure!(
        again.code == Some(0) || again.stderr.contains("permanently removed from the cluster"),
        "a removed member came back:\n{}",
        again.stderr
    );
    match remove(&caller, old) {
        Err(Error::Etcd(EtcdError::MemberNotFound)) => {}
        other => bail!("removed twice: {other:?}"),
    }

    let at = grow(&caller, &mut cluster, &[1, 2])?;
    votes(&cluster, id(&caller, &cluster, at)?)?;
    // Two of the three current members, so the new one's vote is needed.
    cluster.member(1).kill()?;
    load.wait_acknowledged(100)?;
    cluster.member(1).restart()?;
    ledger.merge(load.stop()?);
    let caller = Caller::new(&endpoints(&cluster, &[1, 2, 3]))?;
    caller.ensure_same_hashes()?;
    for at in [1, 2, 3] {
        let (kvs, revision) = caller.all(cluster.members()[at].client_url(), "")?;
        ledger.ensure_holds(&kvs, revision)?;
    }
    Ok(())
}

/// The members with their URLs and roles, if all members report the same.
fn agreed(cluster: &Cluster, of: &[usize]) -> anyhow::Result<Vec<Member>> {
    let mut found: Option<Vec<Member>> = None;
    for endpoint in endpoints(cluster, of) {
        let listed = members(&Caller::new(&[endpoint])?)?;
        ensure!(found.as_ref().is_none_or(|found| *found == listed), "{found:?} and {listed:?}");
        found = Some(listed);
    }
    found.context("somebody was asked")
}

/// Requests a change and kills the leader at a random point meanwhile.
fn interrupted<T: std::fmt::Debug + Send + 'static>(
    cluster: &mut Cluster,
    load: &Load,
    change: impl FnOnce(&Caller) -> Result<T, Error> + Send + 'static,
) -> anyhow::Result<Result<T, Error>> {
    let endpoints = cluster.endpoints();
    let caller = Caller::new(&endpoints)?;
    load.wait_acknowledged(50)?;
    let leader = caller.leader()?;
    let changing = std::thread::spawn(move || change(&caller));
    load.wait_acknowledged(1)?;
    cluster.member(leader).kill()?;
    let changed = changing.join().map_err(|_| anyhow::anyhow!("the change panicked"))?;
    cluster.member(leader).restart()?;
    load.wait_acknowledged(20)?;
    eprintln!("the change ended with {changed:?}");
    Ok(changed)
}

/// Removes a member if it exists.
fn ensure_removed(caller: &Caller, member: u64) -> anyhow::Result<()> {
    wait::until("it is removed", || match remove(caller, member) {
        Ok(()) | Err(Error::Etcd(EtcdError::MemberNotFound)) => Ok(true),
        Err(_) => Ok(false),
    })
}

/// The leader is killed during each change: the change was made or not, and all members agree.
#[test]
fn a_change_is_made_or_not() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let all = [0, 1, 2];
    let caller = Caller::new(&cluster.endpoints())?;
    let load = Load::start(&cluster.endpoints(), shape("a"))?;
    for is_learner in [true, false] {
        let peer_url = cluster.place()?.peer_url();
        let url = peer_url.clone();
        let added = interrupted(&mut cluster, &load, move |caller| add(caller, &url, is_learner))?;
        let listed = agreed(&cluster, &all)?;
        let found = listed.iter().find(|member| member.peer_ur_ls == [peer_url.clone()]);
        if let Ok(added) = added {
            ensure!(found.is_some_and(|found| found.id == added.id), "lost: {added:?} {listed:?}");
        }
        // Adding a learner that never starts blocks nothing.
        if let Some(found) = found {
            ensure!(found.is_learner == is_learner, "half done: {found:?}");
            ensure_removed(&caller, found.id)?;
        }
    }

    let (before, after) = (cluster.place()?.peer_url(), cluster.place()?.peer_url());
    let id = add(&caller, &before, true)?.id;
    let update = MemberUpdateRequest { id, peer_ur_ls: vec![after.clone()] };
    let updated = interrupted(&mut cluster, &load, move |caller| {
        caller.run(|client| async move { client.member_update(update).await })
    })?;
    let listed = agreed(&cluster, &all)?;
    let found = listed.iter().find(|member| member.id == id).context("it was not removed")?;
    let is_old = found.peer_ur_ls == [before];
    ensure!(found.peer_ur_ls == [after] || is_old && updated.is_err(), "{updated:?} {found:?}");

    let removed = interrupted(&mut cluster, &load, move |caller| remove(caller, id))?;
    let is_there = agreed(&cluster, &all)?.iter().any(|member| member.id == id);
    ensure!(!is_there || removed.is_err(), "acknowledged, and it is still there");
    ensure_removed(&caller, id)?;

    let ledger = load.stop()?;
    caller.ensure_same_hashes()?;
    ensure!(agreed(&cluster, &all)?.len() == 3);
    let (kvs, revision) = caller.all(&cluster.endpoints()[0], "")?;
    ledger.ensure_holds(&kvs, revision)
}

/// The leader is killed while it promotes a running learner: the learner votes or not, and can be promoted in the end.
#[test]
fn a_promotion_is_made_or_not() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    let load = Load::start(&cluster.endpoints(), shape("a"))?;
    let place = cluster.place()?;
    let id = add(&caller, &place.peer_url(), true)?.id;
    let at = cluster.join(&place, &[0, 1, 2], &[])?;
    let learner = endpoints(&cluster, &[at]);
    wait::until("it has caught up", || {
        let read = caller.raw_get(&learner[0], "a", true);
        Ok(read.is_ok_and(|reply| reply.header.is_some_and(|header| header.revision > 100)))
    })?;
    let promote = move |caller: &Caller| {
        let request = MemberPromoteRequest { id };
        caller.run(|client| async move { client.member_promote(request).await })
    };
    let promoted = interrupted(&mut cluster, &load, promote)?;
    let listed = agreed(&cluster, &[0, 1, 2])?;
    let found = listed.iter().find(|member| member.id == id).context("it was not removed")?;
    ensure!(!found.is_learner || promoted.is_err(), "acknowledged and lost: {found:?}");
    wait::until("it is promoted", || match promote(&caller) {
        Ok(_) | Err(Error::Etcd(EtcdError::MemberNotLearner)) => Ok(true),
        Err(_) => Ok(false),
    })?;
    let ledger = load.stop()?;
    ensure!(agreed(&cluster, &[0, 1, 2, at])?.iter().all(|member| !member.is_learner));
    caller.ensure_same_hashes()?;
    let (kvs, revision) = Caller::new(&learner)?.all(&learner[0], "")?;
    ledger.ensure_holds(&kvs, revision)
}

/// A learner serves only status, snapshots and serializable reads. A member that was killed while it joined continues
/// from there.
#[test]
fn a_learner_serves_little_and_is_promoted() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    let load = Load::start(&cluster.endpoints(), shape("a"))?;
    load.wait_acknowledged(500)?;
    let place = cluster.place()?;
    let member = add(&caller, &place.peer_url(), true)?.id;
    let at = cluster.join(&place, &[0], &[])?;
    cluster.member(at).kill()?;
    cluster.member(at).restart()?;
    let alone = endpoints(&cluster, &[at]);
    let learner = Caller::new(&alone)?;
    wait::until("it has something", || {
        let read = learner.raw_get(&alone[0], "a", true);
        Ok(read.is_ok_and(|reply| reply.header.is_some_and(|header| header.revision > 500)))
    })?;
    for refused in [
        learner.raw_get(&alone[0], "a", false).map(drop),
        learner.raw_put(&alone[0], "b", Vec::new()).map(drop),
        learner.raw_delete(&alone[0], "b").map(drop),
    ] {
        let status = refused.err().context("a learner refuses it")?;
        ensure!(status.message() == "etcdserver: rpc not supported for learner", "{status:?}");
    }
    ensure!(learner.status(&alone[0])?.is_learner);
    let promote = MemberPromoteRequest { id: member };
    wait::until("it is promoted", || {
        match caller.run(|client| async move { client.member_promote(promote).await }) {
            Ok(_) => Ok(true),
            Err(Error::Etcd(EtcdError::LearnerNotReady)) => Ok(false),
            Err(error) => Err(error.into()),
        }
    })?;
    wait::until("it serves", || Ok(learner.raw_get(&alone[0], "a", false).is_ok()))?;
    let ledger = load.stop()?;
    let both = Caller::new(&cluster.endpoints())?;
    both.ensure_same_hashes()?;
    let (kvs, revision) = both.all(&alone[0], "a")?;
    ledger.ensure_holds(&kvs, revision)
}

/// The leader reaches a member at its new address; a member that does not belong to the cluster is refused with the
/// reason.
#[test]
fn members_move_and_strangers_are_refused() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &steady())?;
    let caller = Caller::new(&cluster.endpoints())?;
    caller.put("k", "before")?;
    let follower = (caller.leader()? + 1) % 3;
    let place = cluster.place()?;
    let stranger = cluster.join(&place, &[0, 1, 2], &[])?;
    let end = cluster.member(stranger).wait_end()?;
    ensure!(!end.success());
    let said = cluster.members()[stranger].tail();
    ensure!(said.contains("add it first, with `member add`"), "{said}");

    let leader = id(&caller, &cluster, caller.leader()?)?;
    let member = id(&caller, &cluster, follower)?;
    cluster.member(follower).terminate()?;
    let moved = cluster.place()?;
    let update = MemberUpdateRequest { id: member, peer_ur_ls: vec![moved.peer_url()] };
    let others = [(follower + 1) % 3, (follower + 2) % 3];
    let others = Caller::new(&endpoints(&cluster, &others))?;
    others.run(|client| async move { client.member_update(update).await })?;
    cluster.move_to(follower, &moved);
    cluster.member(follower).restart()?;
    let there = endpoints(&cluster, &[follower]);
    let reply = Caller::new(&there)?.raw_get(&there[0], "k", false)?;
    ensure!(reply.kvs[0].value == "before");
    let still = others.status(&cluster.endpoints()[(follower + 1) % 3])?.leader;
    ensure!(still == leader, "the leader changed, so it need not have found anybody");
    Ok(())
}

/// The old address stays in use until the member answers at the new one, which needs a restart.
#[test]
fn a_leader_that_is_to_move_is_reached_until_it_does() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &steady())?;
    let caller = Caller::new(&cluster.endpoints())?;
    let leader = caller.leader()?;
    let id = id(&caller, &cluster, leader)?;
    let through = cluster.endpoints()[(leader + 1) % 3].clone();
    let follower = Caller::new(std::slice::from_ref(&through))?;
    let moved = cluster.place()?;
    let update = MemberUpdateRequest { id, peer_ur_ls: vec![moved.peer_url()] };
    follower.run(|client| async move { client.member_update(update).await })?;
    for number in 0..30 {
        follower.raw_put(&through, &format!("k{number}"), Vec::new())?;
    }
    ensure!(caller.leader()? == leader, "the leader changed, so it need not have been reached");
    cluster.member(leader).terminate()?;
    cluster.move_to(leader, &moved);
    cluster.member(leader).restart()?;
    let there = endpoints(&cluster, &[leader]);
    ensure!(Caller::new(&there)?.get("k29")?.is_some());
    caller.ensure_same_hashes()
}

/// Clients of a removed member get an error at once, and the member ends.
#[test]
fn a_removed_member_holds_nobody_up() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    let follower = (caller.leader()? + 1) % 3;
    let removed = id(&caller, &cluster, follower)?;
    let there = cluster.endpoints()[follower].clone();
    let writer = std::thread::spawn(move || -> anyhow::Result<tonic::Status> {
        let caller = Caller::new(std::slice::from_ref(&there))?;
        loop {
            if let Err(status) = caller.raw_put(&there, "k", Vec::new()) {
                return Ok(status);
            }
        }
    });
    remove(&caller, removed)?;
    let status = writer.join().map_err(|_| anyhow::anyhow!("the writer panicked"))??;
    // A call that was held until its timeout would end with another code.
    ensure!(status.code() == tonic::Code::Unavailable, "{status:?}");
    ensure!(
        cluster.member(follower).wait_end()?.success(),
        "{}",
        cluster.members()[follower].tail()
    );
    Ok(())
}

/// Its state names no other member that it could ask.
#[test]
fn a_member_that_is_removed_before_its_first_entry_ends() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    let caller = Caller::new(&cluster.endpoints())?;
    let (place, elsewhere) = (cluster.place()?, cluster.place()?);
    let added = add(&caller, &place.peer_url(), true)?;
    let unreachable = [format!("--listen-peer-urls={}", elsewhere.peer_url())];
    let at = cluster.join(&place, &[0], &unreachable)?;
    wait::until("it misses its leader", || {
        Ok(cluster.members()[at].log().iter().any(|line| line.contains("reaches no quorum")))
    })?;
    remove(&caller, added.id)?;
    ensure!(cluster.member(at).wait_end()?.success(), "{}", cluster.members()[at].tail());
    Ok(())
}
