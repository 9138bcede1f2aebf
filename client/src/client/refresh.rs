//! Keeps the endpoints current, from DNS or by asking the cluster for its members.
//!
//! If a lookup fails, the known endpoints stay: an old list is better than none.

use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use kvd_proto::etcdserverpb::Member;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::Client;
use crate::balance::{Address, Balance};
use crate::discover::{ENDPOINTS_MAX, in_dns};
use crate::error::Error;
use crate::options::{Discovery, Options};

/// Backoff before a failed lookup is repeated.
const RETRY: Duration = Duration::from_secs(1);

/// Repeats the lookup for as long as the client exists.
pub(super) fn start(balance: &Arc<Balance>, options: &Options) {
    if options.discovery != Discovery::Fixed {
        tokio::spawn(look(Arc::downgrade(balance), options.clone()));
    }
}

async fn look(balance: Weak<Balance>, options: Options) {
    let mut random: StdRng = rand::make_rng();
    let mut pause = Duration::ZERO;
    loop {
        sleep(pause).await;
        let Some(balance) = balance.upgrade() else { return };
        let found = match options.discovery {
            Discovery::Members => members(&balance, &options).await,
            _ => in_dns(&options).await,
        };
        let taken = found.and_then(|names| balance.replace(&names));
        if let Err(error) = &taken {
            tracing::warn!(%error, "no endpoints were found; keeping the old ones");
        }
        let period = if taken.is_ok() { options.discovery_interval } else { RETRY };
        // Random, so that clients that started together do not ask at the same time.
        pause = period.mul_f64(random.random_range(0.8..1.2));
    }
}

/// The client addresses of the voting members. If no member answers, returns the configured endpoints.
async fn members(balance: &Arc<Balance>, options: &Options) -> Result<Vec<String>, Error> {
    let client = Client::of(Arc::clone(balance), options.clone());
    match client.member_list().await {
        Ok(list) => Ok(client_urls(list.members, options)),
        Err(Error::Unavailable { .. }) => Ok(options.endpoints.clone()),
        Err(error) => Err(error),
    }
}

fn client_urls(members: Vec<Member>, options: &Options) -> Vec<String> {
    let voters = members.into_iter().filter(|member| !member.is_learner);
    // One URL for each member: more would count a member twice.
    let urls = voters.filter_map(|member| {
        member.client_ur_ls.into_iter().find(|url| can_be_reached(url, options))
    });
    urls.take(ENDPOINTS_MAX).collect()
}

/// Whether the URL names a specific address, not the wildcard address.
fn can_be_reached(url: &str, options: &Options) -> bool {
    Address::parse(url, options).is_ok_and(|address| {
        address.host().parse::<IpAddr>().map_or(true, |address| !address.is_unspecified())
    })
}
