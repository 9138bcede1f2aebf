//! Holds back a member that is told to take over etcd's data and has none. It may have lost its disk, and its flags would
//! then found a second, empty cluster with the old one's id.

use std::time::Duration;

use futures_util::future::join_all;
use kvd_config::{ClusterState, Config};
use kvd_member::Dialer;
use kvd_net::listen::{self, Port};
use kvd_net::shutdown::Shutdown;

use super::reports::{self, Peer};
use super::{POLL, Progress, urls_in_flags};

/// How long a member whose flags name no other one waits for calls of members. Those of a takeover, of etcd and of kvd
/// all call more often.
const LISTENING: Duration = Duration::from_secs(5);

/// Returns once the member may start as its flags say.
pub(super) async fn wait(
    config: &Config,
    dialer: &Dialer,
    ports: &mut [Port],
    progress: &mut Progress,
) {
    let (urls, called): (Vec<String>, _) = (urls_in_flags(config).collect(), Shutdown::new());
    let waited = async {
        if urls.is_empty() {
            progress.works("this member has no data; listening for members of an old cluster");
            if tokio::time::timeout(LISTENING, called.begun()).await.is_err() {
                return;
            }
        }
        loop {
            let peers = join_all(urls.iter().map(|url| reports::ask(dialer, url))).await;
            let peers: Vec<Option<Peer>> = peers.into_iter().map(Result::ok).collect();
            let Some(reason) = obstacle(config.initial_cluster_state, &peers) else { return };
            progress.waits(reason.to_owned(), &[]);
            tokio::time::sleep(POLL).await;
        }
    };
    tokio::select! {
        () = waited => {}
        never = listen::serve_meanwhile(ports, reports::while_empty(called.clone())) => match never {},
    }
}

/// `peers` has the response at each URL in the flags.
fn obstacle(state: ClusterState, peers: &[Option<Peer>]) -> Option<&'static str> {
    let any = |is: fn(&Option<Peer>) -> bool| peers.iter().any(is);
    if peers.is_empty() {
        Some(
            "this member has no data, but members of a cluster call it, and its flags would found another one: once \
             they serve, replace it with `kvctl member replace`",
        )
    } else if any(|peer| matches!(peer, Some(Peer::Runs(_)))) {
        None
    } else if any(|peer| matches!(peer, Some(Peer::Adopts(_) | Peer::Etcd { .. }))) {
        Some("this member has no data, and the others have not taken over etcd's yet")
    } else if state == ClusterState::New && any(Option::is_none) {
        Some(
            "this member has no data, and an absent one may have etcd's: start all members, or found an empty cluster \
             without --adopt-etcd-data",
        )
    } else {
        None
    }
}
