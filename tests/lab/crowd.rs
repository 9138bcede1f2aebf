//! Many clients, each with its own connections, and the outcome of every call.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use kvd_client::Options;
use kvd_tests::fault::load::{Call, End, Habits, Kind, Load, Shape};

use crate::network::Network;

/// Starts this many clients of these endpoints, in the network namespace for clients.
pub(crate) fn start(network: &Network, endpoints: Vec<String>, clients: usize) -> Result<Load> {
    let shape = Shape { prefix: "crowd/".to_owned(), writers: clients, value_bytes: 0 };
    let kinds = &[Kind::Look, Kind::Read, Kind::Put, Kind::Once];
    let habits = Habits { kinds, pause: Duration::from_millis(100), reconnects: false };
    network.run(async move || Load::of(Options::new(endpoints), shape, habits))
}

/// Number of clients per member, by the last serializable read of each client that started since then.
pub(crate) fn served_by(crowd: &Load, since: Instant) -> BTreeMap<u64, usize> {
    let mut last = BTreeMap::new();
    for call in
        crowd.calls(since).into_iter().filter(|it| it.kind == Kind::Look && it.begun >= since)
    {
        if let Some((_, End::Success(member))) = call.ended {
            last.insert(call.client, member);
        }
    }
    let mut served = BTreeMap::new();
    for member in last.into_values() {
        *served.entry(member).or_insert(0) += 1;
    }
    served
}

/// Checks that no read or put with an id took longer than the limit, that other puts ended within it, even if as
/// unknown, and that after an unknown outcome the client's next put succeeded. Returns the longest time of each kind.
pub(crate) fn judge(calls: &[Call], limit: Duration) -> Result<BTreeMap<Kind, Duration>> {
    let now = Instant::now();
    let mut longest = BTreeMap::new();
    let mut late = Vec::new();
    let mut unknown: BTreeMap<usize, bool> = BTreeMap::new();
    for call in calls {
        let took = call.ended.as_ref().map_or(now, |(ended, _)| *ended).duration_since(call.begun);
        let most: &mut Duration = longest.entry(call.kind).or_default();
        *most = took.max(*most);
        if took > limit {
            late.push(format!("{took:?}, {call:?}"));
        }
        match (call.kind, &call.ended) {
            (_, None | Some((_, End::Success(_)))) => {}
            (Kind::Put, Some((_, End::Unknown(_)))) => {
                let twice = unknown.insert(call.client, true).unwrap_or(false);
                ensure!(!twice, "unknown again: {call:?}");
                continue;
            }
            (_, Some(_)) => return Err(anyhow!("{call:?}")),
        }
        if call.kind == Kind::Put && call.ended.is_some() {
            unknown.insert(call.client, false);
        }
    }
    ensure!(late.is_empty(), "longer than {limit:?}, {} calls:\n{}", late.len(), late.join("\n"));
    Ok(longest)
}
