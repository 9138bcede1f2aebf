//! Four writes on three members, of whose twelve copies any are damaged: in the log, or in the files of values.
//!
//! A scene tries some of the 4,096 patterns; `KVD_RUNS=4096` tries all.

use std::time::Duration;

use bytes::Bytes;
use kvd_core::ids::Index;
use kvd_kit::settings;
use kvd_proto::etcdserverpb::kv_client::KvClient;
use kvd_proto::etcdserverpb::{self as pb, compare, request_op};
use kvd_proto::members::DamageRequest;
use kvd_proto::members::members_client::MembersClient;
use kvd_sim::machine::{CLIENT_PORT, Image, Machine};
use kvd_sim::net::channel;
use kvd_storage::fs::BadSector;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tonic::{Code, Status};

use super::scene::{NAMES, Scene, serves, view};

scenes![
    a_log_is_whole_again_if_each_entry_has_a_copy,
    a_value_is_lost_only_if_it_has_no_copy,
    members_with_different_bad_sectors_repair_each_other,
    a_silent_member_may_have_the_last_copy,
    an_operator_may_give_a_value_up,
    applying_waits_for_a_value_that_it_needs,
];

const WRITES: usize = 4;
const PATTERNS: u64 = 1 << (WRITES * NAMES.len());

/// Long enough for several elections.
const WHILE: Duration = Duration::from_secs(3);

/// One bit for each copy that is damaged.
#[derive(Clone, Copy, Debug)]
struct Pattern(u64);

impl Pattern {
    /// An odd factor visits all patterns, and mixes them.
    fn some() -> impl Iterator<Item = Self> {
        settings::seeds(24).map(|seed| Self(seed * 2_531 % PATTERNS))
    }

    fn damages(self, member: usize, write: usize) -> bool {
        self.0 & 1 << (WRITES * member + write) != 0
    }

    fn has_copy(self, write: usize) -> bool {
        (0..NAMES.len()).any(|member| !self.damages(member, write))
    }

    fn has_all_copies(self) -> bool {
        (0..WRITES).all(|write| self.has_copy(write))
    }
}

fn key(write: usize) -> String {
    format!("pattern/{write}")
}

/// A text that stands only in this write's value.
fn mark(write: usize) -> String {
    format!("<{write}{write}{write}>")
}

/// The mark stands twice, because the end of a sector may divide it.
fn value(write: usize, noise_bytes: usize) -> Bytes {
    let mut noise = vec![0; noise_bytes];
    StdRng::seed_from_u64(write as u64).fill(&mut noise[..]);
    [mark(write).repeat(2).as_bytes(), &noise].concat().into()
}

/// A stopped cluster with the four writes on all members.
struct Stage {
    scene: Scene,
    images: Vec<Image>,
    noise_bytes: usize,
    rot: fn(&Machine, &str) -> bool,
}

impl Stage {
    /// The writes are only in the logs.
    fn of_log() -> Self {
        let mut scene = Scene::without_checkpoints(50);
        write_all(&mut scene, 0);
        Self::stopped(scene, 0, Machine::rot_entry)
    }

    /// The writes are only in the states.
    fn of_values() -> Self {
        let mut scene = Scene::new(51);
        // The first compressed value lets a member begin its files.
        scene.ask(put(0, "compressible".to_owned(), vec![0; 4000].into())).unwrap();
        write_all(&mut scene, 4000);
        let written = view(&scene.machines[0]).unwrap().at().index;
        let purged = |it: &Machine| it.node().map_or(Index(0), |node| node.status().purged);
        while scene.machines.iter().any(|machine| purged(machine) <= written) {
            scene.write_some();
        }
        scene.pause(true);
        // A segment may still hold an entry that is purged, and that is a copy too.
        Self::stopped(scene, 4000, |machine, mark| {
            machine.rot_entry(mark);
            machine.rot_value(mark)
        })
    }

    fn stopped(mut scene: Scene, noise_bytes: usize, rot: fn(&Machine, &str) -> bool) -> Self {
        scene.pass(WHILE);
        (0..NAMES.len()).for_each(|member| scene.end(member, None));
        let images = scene.machines.iter().map(|machine| machine.image(0)).collect();
        Self { scene, images, noise_bytes, rot }
    }

    /// Plays the patterns. Each call of a client leaves a host that slows the simulation, so the stage is often new.
    fn play(new: fn() -> Self, check: fn(&mut Self, Pattern)) {
        let patterns = Vec::from_iter(Pattern::some());
        for patterns in patterns.chunks(6) {
            let mut stage = new();
            for &pattern in patterns {
                eprintln!("{pattern:?}");
                stage.start(pattern, &[0, 1, 2]);
                check(&mut stage, pattern);
            }
        }
        eprintln!("recovered {}", patterns.iter().filter(|it| it.has_all_copies()).count());
    }

    /// Starts these members as they were, with this damage.
    fn start(&mut self, pattern: Pattern, members: &[usize]) {
        for (member, image) in self.images.iter().enumerate() {
            self.scene.kill(member);
            let machine = &self.scene.machines[member];
            machine.set_back(&image.copy());
            for write in (0..WRITES).filter(|write| pattern.damages(member, *write)) {
                assert!((self.rot)(machine, &mark(write)), "write {write} is not there");
            }
        }
        members.iter().for_each(|member| self.scene.start(*member));
    }

    fn get(&mut self, member: usize, write: usize) -> Result<Option<Bytes>, Status> {
        self.scene.ask(async move {
            let range = pb::RangeRequest { key: key(write).into(), ..Default::default() };
            let found = KvClient::new(channel(NAMES[member], CLIENT_PORT)).range(range).await?;
            Ok(found.into_inner().kvs.pop().map(|kv| kv.value))
        })
    }

    fn ensure_served(&mut self, member: usize, write: usize) {
        let found = self.get(member, write).expect("a read failed");
        assert!(found == Some(value(write, self.noise_bytes)), "write {write} is {found:?}");
    }

    fn ensure_lost(&mut self, member: usize, write: usize) {
        let status = self.get(member, write).expect_err("a lost value was served");
        let is_named = status.message().contains(&format!("\"{}\" at revision", key(write)));
        assert!(status.code() == Code::DataLoss && is_named, "{status:?}");
    }
}

async fn put(member: usize, key: String, value: Bytes) -> Result<(), Status> {
    let put = pb::PutRequest { key: key.into(), value, ..Default::default() };
    KvClient::new(channel(NAMES[member], CLIENT_PORT)).put(put).await.map(drop)
}

fn write_all(scene: &mut Scene, noise_bytes: usize) {
    for write in 0..WRITES {
        scene.ask(put(0, key(write), value(write, noise_bytes))).unwrap();
        scene.pass(Duration::from_millis(100));
    }
}

fn a_log_is_whole_again_if_each_entry_has_a_copy() {
    Stage::play(Stage::of_log, |stage, pattern| {
        if !pattern.has_all_copies() {
            stage.scene.pass(WHILE);
            assert!(stage.scene.machines.iter().all(|it| it.node().is_none()), "a member runs");
            return;
        }
        stage.scene.until("all serve", |machines| machines.iter().all(serves));
        for (member, write) in (0..NAMES.len()).flat_map(|it| (0..WRITES).map(move |w| (it, w))) {
            stage.ensure_served(member, write);
        }
        assert!(!stage.scene.machines.iter().any(Machine::has_log_aside), "a log was given up");
    });
}

fn a_value_is_lost_only_if_it_has_no_copy() {
    Stage::play(Stage::of_values, |stage, pattern| {
        stage.scene.until("all serve", |machines| machines.iter().all(serves));
        let lives = Vec::from_iter(stage.scene.machines.iter().map(Machine::lives));
        for (member, write) in (0..NAMES.len()).flat_map(|it| (0..WRITES).map(move |w| (it, w))) {
            match pattern.has_copy(write) {
                true => stage.ensure_served(member, write),
                false => stage.ensure_lost(member, write),
            }
        }
        assert!(stage.scene.machines.iter().map(Machine::lives).eq(lives), "a member restarted");
    });
}

/// The power fails during the first repairs.
fn members_with_different_bad_sectors_repair_each_other() {
    for kind in BadSector::ALL {
        let mut stage = Stage::of_values();
        // A sector has parts of two values, so each value keeps a copy.
        for (member, write) in [0, 1, 3].into_iter().enumerate() {
            (0..WRITES).for_each(|write| _ = stage.scene.machines[member].rot_entry(&mark(write)));
            stage.scene.machines[member].spoil_value(&mark(write), kind);
            stage.scene.start(member);
        }
        let mut repaired = 0;
        for writes in 1..=WRITES {
            stage.scene.until("all serve", |machines| machines.iter().all(serves));
            for member in 0..NAMES.len() {
                (0..writes).for_each(|write| stage.ensure_served(member, write));
                repaired += stage.scene.machines[member].node().unwrap().status().repaired_blocks;
            }
            (0..NAMES.len()).for_each(|member| stage.scene.restart(member, Some(writes as u64)));
        }
        assert!(repaired >= 3, "{kind:?} has cost only {repaired} blocks");
    }
}

/// Two members with the same damage, and without the third.
fn two_with_the_same_damage() -> Stage {
    let mut stage = Stage::of_values();
    stage.start(Pattern(1 | 1 << WRITES), &[0, 1]);
    stage.scene.until("two serve", |machines| machines[..2].iter().all(serves));
    let status = stage.get(0, 0).expect_err("a damaged value was served");
    assert_eq!(status.code(), Code::Unavailable, "the last copy was given up: {status:?}");
    stage.ensure_served(0, 1);
    stage
}

fn a_silent_member_may_have_the_last_copy() {
    let mut stage = two_with_the_same_damage();
    stage.scene.start(2);
    (0..2).for_each(|member| stage.ensure_served(member, 0));
    stage.scene.ensure_all_is_well();
}

/// The member that returns hides its copy, and all agree until a put and a compaction have removed the loss.
fn an_operator_may_give_a_value_up() {
    let mut stage = two_with_the_same_damage();
    let reply = stage.scene.ask(async {
        let mut client = MembersClient::new(channel(NAMES[0], CLIENT_PORT));
        client.damage(DamageRequest { give_up: true }).await.map(tonic::Response::into_inner)
    });
    assert_eq!(reply.unwrap().lost[0].key, key(0));
    stage.scene.start(2);
    stage.scene.until("all serve", |machines| machines.iter().all(serves));
    (0..NAMES.len()).for_each(|member| stage.ensure_lost(member, 0));
    // A member that gets a whole state gets the loss with it.
    stage.scene.end(1, None);
    stage.scene.machines[1].lose_checkpoints();
    stage.scene.start(1);
    stage.scene.pause(false);
    stage.scene.until("all serve", |machines| machines.iter().all(serves));
    stage.ensure_lost(1, 0);
    stage.scene.ask(put(0, key(0), value(0, 4000))).unwrap();
    stage.ensure_served(1, 0);
    stage
        .scene
        .until("it is compacted", |all| all.iter().flat_map(view).all(|it| it.lost_count() == 0));
    stage.scene.ensure_all_is_well();
}

/// Only the followers' copies are damaged, so nothing keeps the entry out of the log.
fn applying_waits_for_a_value_that_it_needs() {
    let mut stage = Stage::of_values();
    stage.start(Pattern(1 << WRITES | 1 << (2 * WRITES)), &[0, 1, 2]);
    stage.scene.until("all serve", |machines| machines.iter().all(serves));
    let is_equal = pb::Compare {
        key: key(0).into(),
        target: compare::CompareTarget::Value.into(),
        target_union: Some(compare::TargetUnion::Value(value(0, 4000))),
        ..Default::default()
    };
    let put = pb::PutRequest { key: key(0).into(), ignore_value: true, ..Default::default() };
    let success = vec![pb::RequestOp { request: Some(request_op::Request::RequestPut(put)) }];
    let txn = pb::TxnRequest { compare: vec![is_equal], success, failure: Vec::new() };
    let sent =
        stage.scene.ask(async { KvClient::new(channel(NAMES[0], CLIENT_PORT)).txn(txn).await });
    assert!(sent.unwrap().into_inner().succeeded);
    (0..NAMES.len()).for_each(|member| stage.ensure_served(member, 0));
    stage.scene.ensure_all_is_well();
}
