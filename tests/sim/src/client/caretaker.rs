//! Takes snapshots of members, like a backup timer, and checks that each is complete, matches its header, and has every
//! write acknowledged before. Sometimes asks a member to free disk space.

use std::time::Duration;

use kvd_etcd_files::SnapshotFile;
use kvd_proto::etcdserverpb as pb;
use kvd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tonic::Status;
use tonic::transport::Channel;

use super::Scene;

/// Time limit for one call.
const LIMIT: Duration = Duration::from_secs(6);

/// A member that finds no leader sends its own state, but only after this time.
const LOOKS_FOR_LEADER: Duration = Duration::from_secs(2);

/// Works until told to stop.
pub async fn work(scene: Scene, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    while scene.goes_on() {
        tokio::time::sleep(Duration::from_millis(rng.random_range(50..1500))).await;
        let at = rng.random_range(0..scene.members.len());
        let member = MaintenanceClient::new(scene.connect(at));
        if rng.random_bool(0.3) {
            defragment(&scene, member).await;
        } else {
            let acknowledged = scene.record.newest();
            take_snapshot(&scene, member, acknowledged).await;
        }
    }
}

async fn defragment(scene: &Scene, mut member: MaintenanceClient<Channel>) {
    let asked = member.defragment(pb::DefragmentRequest {});
    if let Ok(Ok(_done)) = tokio::time::timeout(LIMIT, asked).await {
        scene.record.count("defragmentations");
    }
}

async fn take_snapshot(scene: &Scene, member: MaintenanceClient<Channel>, acknowledged: i64) {
    let begun = scene.record.fastest_clock();
    let Ok(Ok(bytes)) = tokio::time::timeout(LIMIT, save(member)).await else { return };
    let checked = SnapshotFile::of(&bytes[..]).and_then(|mut file| file.check(true));
    let checked = checked.expect("what arrived to its end is a whole snapshot");
    let took = scene.record.fastest_clock() - begun;
    let is_complete = checked.revision.0 >= acknowledged || took >= LOOKS_FOR_LEADER;
    assert!(is_complete, "a snapshot at {} lacks revision {acknowledged}", checked.revision);
    scene.record.count("snapshots taken");
}

/// All bytes of a member's snapshot.
pub async fn save(mut member: MaintenanceClient<Channel>) -> Result<Vec<u8>, Status> {
    let mut pieces = member.snapshot(pb::SnapshotRequest {}).await?.into_inner();
    let mut bytes = Vec::new();
    while let Some(piece) = pieces.message().await? {
        bytes.extend_from_slice(&piece.blob);
    }
    Ok(bytes)
}
