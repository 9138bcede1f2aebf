//! Reads at moments at which a member knows more, or less, than it may tell.

use futures_util::StreamExt as _;
use futures_util::future::join;
use futures_util::stream::{iter, pending};
use kvd_proto::etcdserverpb as pb;
use kvd_proto::etcdserverpb::kv_client::KvClient;
use kvd_proto::etcdserverpb::watch_client::WatchClient;
use kvd_proto::etcdserverpb::watch_request::RequestUnion;
use kvd_sim::machine::CLIENT_PORT;
use kvd_sim::net::channel;
use tonic::Status;

use super::scene::{NAMES, Scene};

scenes![a_leader_that_is_cut_off_answers_no_read, an_event_can_be_read_at_its_member];

fn a_leader_that_is_cut_off_answers_no_read() {
    let mut scene = Scene::new(61);
    scene.pause(true);
    let leader = scene.leader();
    for other in NAMES.iter().filter(|name| **name != NAMES[leader]) {
        scene.sim.partition(NAMES[leader], *other);
    }
    assert!(scene.read(leader, false).is_err(), "a leader answered a read without a quorum");
}

fn an_event_can_be_read_at_its_member() {
    let mut scene = Scene::with_tick(62, 1);
    scene.pause(true);
    for name in NAMES {
        let found = scene.ask(read_after_event(name)).expect("all are well");
        assert_eq!(found, 1, "an event came before its write could be read");
    }
}

/// Puts a new key, and reads it from this member's state as soon as its event arrives. Returns the number of keys.
async fn read_after_event(name: &'static str) -> Result<i64, Status> {
    let (channel, key) = (channel(name, CLIENT_PORT), || name.into());
    let create = pb::WatchCreateRequest { key: key(), ..Default::default() };
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = iter([create]).chain(pending());
    let mut events = WatchClient::new(channel.clone()).watch(requests).await?.into_inner();
    let _created = events.message().await?;
    let (mut writer, mut reader) = (KvClient::new(channel.clone()), KvClient::new(channel));
    let read = async {
        let _event = events.message().await?;
        reader
            .range(pb::RangeRequest { key: key(), serializable: true, ..Default::default() })
            .await
    };
    let (put, read) =
        join(writer.put(pb::PutRequest { key: key(), ..Default::default() }), read).await;
    put.and(read).map(|answer| answer.into_inner().count)
}
