//! Quotas in situations that need exact timing: writes that race, a compaction that is held up, and rates.

use std::time::Duration;

use futures_util::future::join_all;
use kvd_core::quota::Usage;
use kvd_proto::etcdserverpb::kv_client::KvClient;
use kvd_proto::etcdserverpb::{CompactionRequest, PutRequest};
use kvd_proto::quota::quotas_client::QuotasClient;
use kvd_proto::quota::scope::Of;
use kvd_proto::quota::{Limits, QuotaSetRequest, Scope};
use kvd_sim::machine::CLIENT_PORT;
use kvd_sim::net::channel;
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::Channel;

use super::scene::{NAMES, Scene, serves, view};

scenes![all_members_decide_alike, a_rate_is_the_same_through_any_members,];

fn kv(member: usize) -> KvClient<Channel> {
    KvClient::new(channel(NAMES[member], CLIENT_PORT))
}

/// Returns the revision.
async fn put(mut kv: KvClient<Channel>, key: usize) -> Result<i64, Status> {
    let put = PutRequest { key: format!("q/{key}").into(), ..Default::default() };
    Ok(kv.put(put).await?.into_inner().header.unwrap_or_default().revision)
}

fn set(scene: &mut Scene, limits: Limits) {
    let scope = Some(Scope { of: Some(Of::Prefix("q/".into())) });
    let set = scene.ask(async move {
        let mut client = QuotasClient::new(channel(NAMES[0], CLIENT_PORT));
        client.quota_set(QuotaSetRequest { scope, limits: Some(limits) }).await
    });
    set.expect("all are well");
}

/// Overwrites the first key and compacts, so that each key has one version.
fn overwrite_and_compact(scene: &mut Scene) {
    let compacted = scene.ask(async {
        let revision = put(kv(0), 0).await?;
        kv(0).compact(CompactionRequest { revision, physical: false }).await
    });
    compacted.expect("neither adds a key");
}

/// All members must count one version for each key.
#[track_caller]
fn assert_keys(scene: &mut Scene, keys: u64) {
    scene.pass(Duration::from_millis(300));
    let views = scene.machines.iter().map(|machine| view(machine).expect("it runs"));
    let usage: Vec<Usage> =
        views.filter_map(|view| view.quotas().all().next()).map(|quota| quota.usage).collect();
    assert_eq!(usage, [usage[0]; 3], "the members count differently");
    // A record has 11 bytes, or 13 once revisions take two.
    assert!(
        usage[0].keys == keys && (11 * keys..=13 * keys).contains(&usage[0].bytes),
        "the usage is not that of one version of each key: {usage:?}"
    );
}

fn all_members_decide_alike() {
    let mut scene = Scene::new(1);
    scene.ask(async { put(kv(0), 0).await }).expect("there is no quota");
    // This View holds up physical compaction on one member.
    let held = view(&scene.machines[1]);
    overwrite_and_compact(&mut scene);
    set(&mut scene, Limits { keys: Some(3), ..Limits::default() });
    drop(held);
    assert_keys(&mut scene, 1);

    let raced = scene.ask(async { join_all((1..10).map(|key| put(kv(key % 3), key))).await });
    assert_eq!(raced.iter().flatten().count(), 2, "racing writes passed the quota: {raced:?}");
    set(&mut scene, Limits { keys: Some(1), ..Limits::default() });
    overwrite_and_compact(&mut scene);
    assert_keys(&mut scene, 3);

    // The member then has the quota in a checkpoint.
    (0..4).for_each(|_| scene.write_some());
    scene.restart(2, None);
    scene.until("all serve", |machines| machines.iter().all(serves));
    assert_keys(&mut scene, 3);
    scene.ensure_all_is_well();
}

fn a_rate_is_the_same_through_any_members() {
    const RATE: u64 = 20;
    const SECONDS: u64 = 2;
    let mut scene = Scene::new(2);
    let leader = scene.leader();
    set(&mut scene, Limits { rate: Some(RATE), ..Limits::default() });
    for members in [[leader; 3], [(leader + 1) % 3; 3], [0, 1, 2]] {
        // The bucket fills.
        scene.pass(Duration::from_secs(1));
        let admitted = scene.ask(async move {
            let end = Instant::now() + Duration::from_secs(SECONDS);
            let writers = members.map(|member| flood(kv(member), end));
            join_all(writers).await.into_iter().sum::<u64>()
        });
        let most = RATE * (SECONDS + 1);
        assert!(
            (most - 3..=most + 1).contains(&admitted),
            "the rate admitted {admitted} through {members:?}"
        );
    }
    scene.ensure_all_is_well();
}

/// Writes without a pause, and returns how many writes were admitted.
async fn flood(kv: KvClient<Channel>, end: Instant) -> u64 {
    let mut admitted = 0;
    while Instant::now() < end {
        match put(kv.clone(), 0).await {
            Ok(_revision) => admitted += 1,
            Err(status) => assert_eq!(status.message(), "etcdserver: too many requests"),
        }
    }
    admitted
}
