//! The throttles of three members in front of one log, with clients that send their next write when one is answered.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use tokio::time::{sleep, sleep_until};

use super::*;

const FLOOR: u64 = 32_000;

/// The cost of a small write. The log takes a hundred microseconds for it.
const SMALL: u64 = 1000;

struct Cluster {
    throttles: [Throttle; 3],
    log_busy_until: Cell<Instant>,
}

#[derive(Clone, Copy)]
struct Client {
    flow: [u64; 3],
    member: usize,
    cost: u64,
    at_a_time: usize,
    pause: Duration,
}

fn greedy(flow: [u64; 3], member: usize, at_a_time: usize) -> Client {
    Client { flow, member, cost: SMALL, at_a_time, pause: Duration::ZERO }
}

impl Cluster {
    async fn write(&self, Client { flow, member, cost, .. }: Client) {
        let throttle = &self.throttles[member];
        let turn = throttle.enter(Demand { flow: Flow(flow), cost }).await;
        let begun = Instant::now();
        let done = self.log_busy_until.get().max(begun) + Duration::from_micros(cost / 10);
        self.log_busy_until.set(done);
        sleep_until(done + Duration::from_millis(1)).await;
        throttle.served(&turn);
        let others = self.throttles.iter().filter(|other| !std::ptr::eq(*other, throttle));
        throttle.note_others(Vec::from_iter(others.map(Throttle::report)).into_iter());
    }
}

/// For each client, in the second after four others: its percentage of the log's time, and its longest latency.
/// A member that `is_new` has not seen a write without a queue.
async fn run(clients: &[Client], is_new: bool) -> Vec<(u64, Duration)> {
    let throttles = [(); 3].map(|()| Throttle::new(FLOOR));
    let cluster = Cluster { throttles, log_busy_until: Cell::new(Instant::now()) };
    for member in (0..3).filter(|_| !is_new) {
        cluster.write(greedy([9; 3], member, 1)).await;
    }
    let begun = Instant::now();
    let measured = begun + Duration::from_secs(4)..begun + Duration::from_secs(5);
    let results = RefCell::new(vec![(0, Duration::ZERO); clients.len()]);
    let write = async |at: usize| {
        while Instant::now() < measured.end {
            let sent = Instant::now();
            cluster.write(clients[at]).await;
            if measured.contains(&Instant::now()) {
                let (cost, longest) = &mut results.borrow_mut()[at];
                *cost += clients[at].cost;
                *longest = sent.elapsed().max(*longest);
            }
            if !clients[at].pause.is_zero() {
                sleep(clients[at].pause).await;
            }
        }
    };
    let open = (0..clients.len()).flat_map(|at| std::iter::repeat_n(at, clients[at].at_a_time));
    join_all(open.map(write)).await;
    results.take().into_iter().map(|(cost, longest)| (cost / 100_000, longest)).collect()
}

#[tokio::test(start_paused = true)]
async fn a_modest_client_does_not_wait_for_a_greedy_one_at_any_member() {
    let others = [([1, 1, 0], 1), ([0, 1, 0], 1), ([0, 0, 1], 1), ([0, 1, 0], 0), ([0, 1, 0], 2)];
    for (flow, member) in others {
        let modest = Client { pause: Duration::from_millis(5), ..greedy(flow, member, 1) };
        let results = run(&[greedy([0, 0, 0], 1, 3000), modest], true).await;
        // Behind the other's writes, it would take 300 ms.
        assert!(results[1].1 <= Duration::from_millis(15), "{flow:?} at {member}: {results:?}");
        assert!(results[0].0 >= 95, "{flow:?} at {member}: {results:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn greedy_clients_share_the_log_by_cost() {
    let large = Client { cost: 7 * SMALL, ..greedy([0, 1, 0], 2, 500) };
    for other in [greedy([0, 1, 0], 1, 500), greedy([0, 1, 0], 0, 500), large] {
        let clients = [greedy([0, 0, 0], 1, 3000), other];
        let results = run(&clients, false).await;
        assert!(results.iter().all(|(share, _)| share.abs_diff(50) <= 10), "{results:?}");
        // The member that begins later takes the other's queue for its distance, and so gets more.
        let results = run(&clients, true).await;
        assert!(results.iter().all(|(share, _)| *share >= 15), "{results:?}");
    }
}

#[tokio::test]
async fn a_narrow_window_keeps_large_requests_waiting() {
    let (throttle, of) = (Throttle::new(FLOOR), |cost| Demand { flow: Flow([0, cost, 0]), cost });
    throttle.set_narrow(true);
    let mut large = Box::pin(throttle.enter(of(1 << 20)));
    assert!((&mut large).now_or_never().is_none());
    assert!(throttle.enter(of(SMALL)).now_or_never().is_some());
    throttle.set_narrow(false);
    assert!(large.now_or_never().is_some());
}

#[tokio::test]
async fn the_members_own_requests_never_wait() {
    let (throttle, client) = (Throttle::new(FLOOR), Demand { flow: Flow([0; 3]), cost: SMALL });
    let turns: Vec<_> = std::iter::from_fn(|| throttle.try_enter(client)).take(9999).collect();
    assert!(turns.len() < 9999 && throttle.try_enter(Demand::OWN).is_some());
}
