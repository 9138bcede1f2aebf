//! Members join and leave while another member is away.

use kvd_proto::etcdserverpb as pb;
use kvd_proto::etcdserverpb::cluster_client::ClusterClient;
use kvd_sim::machine::{CLIENT_PORT, Leaves, Machine, id};
use kvd_sim::net::channel;
use tonic::transport::Channel;

use super::scene::{NAMES, Scene, serves};

scenes![
    a_removed_member_without_a_checkpoint_stops,
    a_member_takes_the_state_of_a_leader_that_joined_meanwhile,
];

fn cluster(member: usize) -> ClusterClient<Channel> {
    ClusterClient::new(channel(NAMES[member], CLIENT_PORT))
}

/// It asks the others for a state, and must take their refusal as final.
fn a_removed_member_without_a_checkpoint_stops() {
    let mut scene = Scene::new(51);
    (0..4).for_each(|_| scene.write_some());
    scene.until("all have a checkpoint", |machines| machines.iter().all(Machine::has_checkpoint));
    let leader = scene.leader();
    let removed = (leader + 1) % NAMES.len();
    scene.end(removed, None);
    let request = pb::MemberRemoveRequest { id: id(removed).0 };
    scene.ask(async move { cluster(leader).member_remove(request).await }).expect("it is away");
    scene.machines[removed].lose_checkpoints();
    scene.machines[removed].note_leaving(Leaves::Yes);
    scene.start(removed);
    scene.until("it knows that it was removed", |machines| {
        machines[removed].stopped().is_some_and(|stop| stop.is_removal())
    });
}

fn a_member_takes_the_state_of_a_leader_that_joined_meanwhile() {
    let mut scene = Scene::new(52);
    let leader = scene.leader();
    let away = (leader + 1) % NAMES.len();
    scene.end(away, None);
    let peer_ur_ls = scene.machines[leader].peer_url(NAMES.len());
    let request = pb::MemberAddRequest { peer_ur_ls, is_learner: true };
    let added = scene.ask(async move { cluster(leader).member_add(request).await });
    let id = added.expect("a learner costs no quorum").into_inner().member.expect("a member").id;
    let newcomer = scene.add_machine();
    scene.until("the learner serves", |machines| serves(&machines[newcomer]));
    scene.pause(true);
    let request = pb::MemberPromoteRequest { id };
    scene.ask(async move { cluster(leader).member_promote(request).await }).expect("it is in step");
    scene.until("it votes", |machines| machines[newcomer].votes());
    scene.move_leader(leader, id).expect("it is healthy");
    scene.pause(false);
    (0..8).for_each(|_| scene.write_some());
    scene.start(away);
    scene.until("it took the state", |machines| {
        machines[away].glance().is_some_and(|glance| glance.installs > 0)
    });
    assert!(scene.machines[newcomer].leads());
    scene.ensure_all_is_well();
}
