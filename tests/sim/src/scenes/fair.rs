//! Checks that a write overtakes the backlog of a greedy client, and that the backlog loses neither a write nor its order.

use std::time::Duration;

use futures_util::future::{join, join_all};
use kvd_proto::etcdserverpb::PutRequest;
use kvd_proto::etcdserverpb::kv_client::KvClient;
use kvd_sim::machine::CLIENT_PORT;
use kvd_sim::net::channel;
use tokio::task::coop::unconstrained;
use tonic::transport::Channel;

use super::scene::{NAMES, Scene};

scenes![a_write_overtakes_the_backlog_of_another_connection_or_kind,];

/// Writes that the greedy client sends at once.
const BURST: usize = 1200;

/// The revision of a put.
async fn put(channel: Channel, key: String) -> i64 {
    let put = PutRequest { key: key.into(), ..Default::default() };
    let answer = KvClient::new(channel).put(put).await.expect("no write is refused");
    answer.into_inner().header.expect("a header").revision
}

fn a_write_overtakes_the_backlog_of_another_connection_or_kind() {
    let mut scene = Scene::new(3);
    let leader = scene.leader();
    let follower = (leader + 1) % NAMES.len();
    let cases = [
        (leader, None, "/registry/leases/node"),
        (follower, Some(follower), "/registry/events/other"),
        (follower, Some(leader), "/registry/events/other"),
    ];
    for (greedy_at, modest_at, key) in cases {
        let (backlog, modest) = scene.ask(async move {
            let greedy = channel(NAMES[greedy_at], CLIENT_PORT);
            let modest = modest_at.map_or(greedy.clone(), |at| channel(NAMES[at], CLIENT_PORT));
            join_all([&greedy, &modest].map(|it| put(it.clone(), "connect".to_owned()))).await;
            let events = (0..BURST).map(|it| put(greedy.clone(), format!("/registry/events/{it}")));
            let later = async {
                tokio::time::sleep(Duration::from_millis(20)).await;
                put(modest, key.to_owned()).await
            };
            // If this task had to yield, the runtime would resume its calls in reverse order.
            unconstrained(join(join_all(events), later)).await
        });
        let overtaken = backlog.iter().filter(|revision| **revision > modest).count();
        assert!(overtaken >= BURST / 4, "{greedy_at} {modest_at:?}: overtook {overtaken}");
        assert!(backlog.is_sorted(), "{greedy_at} {modest_at:?}");
        // The window comes to rest.
        scene.pass(Duration::from_secs(4));
    }
    scene.ensure_all_is_well();
}
