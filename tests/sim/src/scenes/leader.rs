//! Checks what survives the end of a leader or of its connection, and what does not.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kvd_core::command::RangeQuery;
use kvd_core::range::KeyRange;
use kvd_core::view::Access;
use kvd_proto::etcdserverpb as pb;
use kvd_proto::etcdserverpb::cluster_client::ClusterClient;
use kvd_proto::etcdserverpb::kv_client::KvClient;
use kvd_proto::etcdserverpb::lease_client::LeaseClient;
use kvd_proto::v3lockpb::lock_client::LockClient;
use kvd_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use kvd_sim::machine::{CLIENT_PORT, Machine, id};
use kvd_sim::net::channel;
use tokio::sync::oneshot;
use tonic::Status;

use super::scene::{FORGED, NAMES, Scene, is_fenced, serves, view};

scenes![
    a_fenced_leader_looks_for_no_due_leases,
    who_waits_for_a_lock_asks_again_without_a_leader,
    the_log_waits_for_a_state_that_is_on_its_way,
    one_that_is_to_move_is_reached_until_it_does,
    a_leader_that_is_cut_off_renews_no_lease,
    a_lease_that_is_due_while_leadership_is_in_doubt_ends_right_afterwards,
];

fn others_than(member: usize) -> impl Iterator<Item = usize> {
    (0..NAMES.len()).filter(move |other| *other != member)
}

/// A leader finds that its state differs while leases expire constantly, and no member can take leadership over at
/// once. Its wrong state must not end leases, and the search for due leases must not loop forever.
fn a_fenced_leader_looks_for_no_due_leases() {
    let mut scene = Scene::new(14);
    let victim = scene.leader();
    let stop = Arc::new(AtomicBool::new(false));
    let granting = Arc::clone(&stop);
    scene.sim.client("grants", async move {
        let mut client = LeaseClient::new(channel(NAMES[victim], CLIENT_PORT));
        while !granting.load(Ordering::Relaxed) {
            let grant = client.lease_grant(pb::LeaseGrantRequest { ttl: 1, id: 0 });
            let _granted_or_not = tokio::time::timeout(Duration::from_millis(100), grant).await;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    });
    scene.pass(Duration::from_secs(3));
    scene.forge(victim, FORGED);
    scene.until("it knows", |machines| is_fenced(&machines[victim]));
    for other in others_than(victim) {
        scene.restart(other, None);
    }
    scene.until("another leads", |machines| others_than(victim).any(|at| machines[at].leads()));
    scene.until("it waits to be rebuilt", |machines| machines[victim].wants_rebuild());
    stop.store(true, Ordering::Relaxed);
    scene.restart(victim, None);
    scene.write_some();
    scene.ensure_all_is_well();
}

/// Waits for the lock `l` at a member; returns the outcome.
fn wait_for_lock(
    scene: &mut Scene,
    member: usize,
    lease: i64,
) -> oneshot::Receiver<Result<LockResponse, Status>> {
    let (told, ended) = oneshot::channel();
    scene.sim.client(format!("waits-{lease}"), async move {
        let mut client = LockClient::new(channel(NAMES[member], CLIENT_PORT));
        let answer = client.lock(LockRequest { name: "l".into(), lease }).await;
        let _told = told.send(answer.map(tonic::Response::into_inner));
        Ok(())
    });
    ended
}

fn has(machine: &Machine, key: &'static str) -> bool {
    let key = KeyRange::new(Bytes::from_static(key.as_bytes()), Bytes::new());
    view(machine).is_some_and(|view| {
        let answer = view.range(&RangeQuery::latest(key), Access::Disk).expect("nothing is lost");
        !answer.expect("keys").kvs.is_empty()
    })
}

/// Both other members die just when a lock becomes free. The next client in line must ask whose turn it is, and no
/// member can tell. It asks until there is a leader.
fn who_waits_for_a_lock_asks_again_without_a_leader() {
    let mut scene = Scene::new(15);
    let at = (scene.leader() + 1) % NAMES.len();
    for id in [1, 2] {
        let granted = scene.ask(async move {
            let mut client = LeaseClient::new(channel(NAMES[at], CLIENT_PORT));
            client.lease_grant(pb::LeaseGrantRequest { ttl: 600, id }).await
        });
        granted.expect("a lease");
    }
    let mut held = wait_for_lock(&mut scene, at, 1);
    scene.until("the first has it", |machines| has(&machines[at], "l/1"));
    scene.pass(Duration::from_millis(100));
    assert!(held.try_recv().is_ok_and(|answer| answer.is_ok()), "it is free");
    let mut waits = wait_for_lock(&mut scene, at, 2);
    scene.until("the second waits", |machines| has(&machines[at], "l/2"));
    scene.sim.client("unlocks", async move {
        let mut client = LockClient::new(channel(NAMES[at], CLIENT_PORT));
        let _cut_off = client.unlock(UnlockRequest { key: "l/1".into() }).await;
        Ok(())
    });
    scene.until("it is free", |machines| !has(&machines[at], "l/1"));
    for other in others_than(at) {
        scene.end(other, None);
    }
    // Longer than a member waits for a leader before it returns an error to its client.
    scene.pass(Duration::from_secs(10));
    assert!(waits.try_recv().is_err(), "it was told something that nobody could know");
    for other in others_than(at) {
        scene.start(other);
    }
    scene.until("all serve", |machines| machines.iter().all(serves));
    scene.write_some();
    let got = waits.try_recv().expect("it is its turn").expect("it has not lost its place");
    assert_eq!(&got.key[..], b"l/2");
    scene.ensure_all_is_well();
}

/// Writes at one member, ten at a time.
fn write_at(scene: &mut Scene, member: usize) {
    let written = scene.ask(async move {
        let client = KvClient::new(channel(NAMES[member], CLIENT_PORT));
        let put = |number: u32| {
            let mut client = client.clone();
            let key = format!("k/{}", number % 5).into();
            async move { client.put(pb::PutRequest { key, ..Default::default() }).await }
        };
        let mut written = 0;
        for first in (0..200).step_by(10) {
            let some = futures_util::future::join_all((first..first + 10).map(put)).await;
            written += some.iter().filter(|answer| answer.is_ok()).count();
        }
        written
    });
    assert_eq!(written, 200, "two of three");
}

/// A member has received a state, but its leader does not learn of that for so long that the log from there on would
/// have been dropped several times. The leader keeps this log, so that no second state is needed.
fn the_log_waits_for_a_state_that_is_on_its_way() {
    // With steps of a millisecond, no answer arrives within the step in which it is sent.
    let mut scene = Scene::with_tick(16, 1);
    let leader = scene.leader();
    let late = (leader + 1) % NAMES.len();
    scene.pause(true);
    scene.end(late, None);
    // The log is dropped only once the leader knows that the member is gone.
    for _ in 0..3 {
        write_at(&mut scene, leader);
        scene.pass(Duration::from_secs(1));
    }
    scene.start(late);
    let installs = |machine: &Machine| machine.glance().map(|glance| glance.installs);
    scene.until("it took the state", |machines| installs(&machines[late]) == Some(1));
    scene.sim.hold(NAMES[leader], NAMES[late]);
    let begun = scene.sim.elapsed();
    write_at(&mut scene, leader);
    assert!(scene.sim.elapsed() - begun < Duration::from_secs(4), "the link is taken for dead");
    scene.sim.release(NAMES[leader], NAMES[late]);
    scene.until("it serves", |machines| serves(&machines[late]));
    scene.pause(false);
    scene.write_some();
    assert_eq!(installs(&scene.machines[late]), Some(1), "the log after the first was gone");
    scene.ensure_all_is_well();
}

/// The new peer URL is known before the member listens there. The others connect to the old one again, if the member
/// restarts before it moves.
fn one_that_is_to_move_is_reached_until_it_does() {
    let mut scene = Scene::new(32);
    scene.pause(true);
    let leader = scene.leader();
    let follower = (leader + 1) % NAMES.len();
    let moved = scene.ask(async move {
        let mut cluster = ClusterClient::new(channel(NAMES[follower], CLIENT_PORT));
        let new = vec![format!("http://{}:2390", NAMES[leader])];
        let update = pb::MemberUpdateRequest { id: id(leader).0, peer_ur_ls: new };
        cluster.member_update(update).await.map(drop)
    });
    moved.expect("the membership can change");
    scene.restart(leader, None);
    scene.pass(Duration::from_secs(1));
    scene.until("all serve", |machines| machines.iter().all(serves));
    for _ in 0..5 {
        scene.put(follower).expect("a leader is reached");
    }
    scene.ensure_all_is_well();
}

/// A lease that an entry has just renewed needs no further entry, but a quorum must still confirm the leader.
fn a_leader_that_is_cut_off_renews_no_lease() {
    let mut scene = Scene::new(15);
    let leader = scene.leader();
    let client = move || LeaseClient::new(channel(NAMES[leader], CLIENT_PORT));
    let renew = async move || {
        let requests = futures_util::stream::iter([pb::LeaseKeepAliveRequest { id: 7 }]);
        let mut answers = client().lease_keep_alive(requests).await.ok()?.into_inner();
        Some(answers.message().await.ok()??.ttl)
    };
    let grant = pb::LeaseGrantRequest { ttl: 60, id: 7 };
    scene.ask(async move { client().lease_grant(grant).await }).expect("all are well");
    assert_eq!(scene.ask(async move { renew().await }), Some(60));
    for other in others_than(leader) {
        scene.sim.partition(NAMES[leader], NAMES[other]);
    }
    assert_eq!(scene.ask(async move { renew().await }), None, "renewed without a quorum");
}

/// No quorum confirms the leader just when a lease is due. The lease must end as soon as one does.
fn a_lease_that_is_due_while_leadership_is_in_doubt_ends_right_afterwards() {
    let mut scene = Scene::new(17);
    scene.pause(true);
    let leader = scene.leader();
    let grant = |scene: &mut Scene, id: i64| {
        let granted = scene.ask(async move {
            let channel = channel(NAMES[leader], CLIENT_PORT);
            let grant = pb::LeaseGrantRequest { ttl: 2, id };
            LeaseClient::new(channel.clone()).lease_grant(grant).await?;
            let put = pb::PutRequest { key: "leased".into(), lease: id, ..Default::default() };
            KvClient::new(channel).put(put).await
        });
        granted.expect("all are well");
    };
    let time_until_it_ends = |scene: &mut Scene| {
        let begun = scene.sim.elapsed();
        scene.until("the lease ends", |machines| !has(&machines[leader], "leased"));
        scene.sim.elapsed() - begun
    };
    grant(&mut scene, 1);
    let lifetime = time_until_it_ends(&mut scene);
    grant(&mut scene, 2);
    scene.pass(lifetime - Duration::from_millis(100));
    let links = [(0, 1), (0, 2), (1, 2)].map(|(one, other)| (NAMES[one], NAMES[other]));
    links.iter().for_each(|(one, other)| scene.sim.hold(*one, *other));
    scene.pass(Duration::from_millis(700));
    links.iter().for_each(|(one, other)| scene.sim.release(*one, *other));
    let late = time_until_it_ends(&mut scene);
    assert!(late < Duration::from_millis(1500), "the lease ended {late:?} after the doubt");
}
