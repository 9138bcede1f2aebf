//! Work for the threads that hash passwords. Each address gets its turn, so that one with many wrong passwords does not
//! keep the others waiting. One host can have a whole IPv6 prefix, so prefixes take turns first.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;

use kvd_member::threads::give_way;
use parking_lot::{Condvar, Mutex};

/// Threads that work off a queue.
const THREADS: usize = 2;

/// A low priority, so that logins hold up no request. With a lower one, a login on a busy machine could take longer than
/// the two seconds that etcdctl waits.
const NICE: i32 = 5;

/// Maximum number of passwords that wait for one address. Each takes about 50 ms.
const WAITING_PER_ADDRESS_MAX: usize = 1000;

/// The same for all addresses together. Beyond it, the address with the most passwords loses its newest one.
const WAITING_MAX: usize = 4000;

/// Lengths of the IPv6 prefixes that take turns: a site, a network of that site, an address of that network.
const PREFIX_BITS: [u32; 3] = [48, 64, 128];

pub(super) type Work = Box<dyn FnOnce() + Send>;

/// The work that waits.
#[derive(Default)]
pub(super) struct Queue {
    waiting: Mutex<Waiting>,
    arrived: Condvar,
}

/// The work of one address, or of the addresses with one prefix.
#[derive(Default)]
struct Waiting {
    prefix: u128,
    /// The longer prefixes with work, in the order of their turns.
    turns: VecDeque<Self>,
    /// Only an address has work of its own.
    work: VecDeque<Work>,
    /// Pieces of work, including those of longer prefixes.
    count: usize,
}

impl Queue {
    /// Starts the threads.
    pub(super) fn start() -> Arc<Self> {
        let queue = Arc::new(Self::default());
        for _ in 0..THREADS {
            let working = Arc::clone(&queue);
            let thread = std::thread::Builder::new().name("passwords".to_owned());
            let work_off = move || {
                give_way(NICE);
                loop {
                    working.next()();
                }
            };
            if let Err(error) = thread.spawn(work_off) {
                tracing::warn!(%error, "no thread to check passwords on");
            }
        }
        queue
    }

    /// Adds work. If there is no room, this work or that of a busier address is dropped.
    pub(super) fn push(&self, from: Option<IpAddr>, work: Work) {
        let mut waiting = self.waiting.lock();
        waiting.add(&prefixes(from), work);
        if waiting.count > WAITING_MAX {
            waiting.drop_from_busiest();
        }
        drop(waiting);
        self.arrived.notify_one();
    }

    /// Waits for the next piece of work.
    fn next(&self) -> Work {
        let mut waiting = self.waiting.lock();
        loop {
            if let Some(work) = waiting.take() {
                return work;
            }
            self.arrived.wait(&mut waiting);
        }
    }
}

impl Waiting {
    /// Returns whether the address had room.
    fn add(&mut self, prefixes: &[u128], work: Work) -> bool {
        let is_added = match prefixes {
            [] if self.count >= WAITING_PER_ADDRESS_MAX => false,
            [] => {
                self.work.push_back(work);
                true
            }
            [prefix, longer @ ..] => {
                let known = self.turns.iter().position(|part| part.prefix == *prefix);
                let at = known.unwrap_or(self.turns.len());
                if known.is_none() {
                    self.turns.push_back(Self { prefix: *prefix, ..Self::default() });
                }
                self.turns[at].add(longer, work)
            }
        };
        self.count += usize::from(is_added);
        is_added
    }

    fn take(&mut self) -> Option<Work> {
        self.count = self.count.checked_sub(1)?;
        let Some(mut part) = self.turns.pop_front() else { return self.work.pop_front() };
        let work = part.take();
        if part.count > 0 {
            self.turns.push_back(part);
        }
        work
    }

    /// Drops the newest work of the part with the most. There must be work.
    fn drop_from_busiest(&mut self) {
        self.count -= 1;
        match self.turns.iter_mut().max_by_key(|part| part.count) {
            Some(part) => part.drop_from_busiest(),
            None => drop(self.work.pop_back()),
        }
        self.turns.retain(|part| part.count > 0);
    }
}

/// The prefixes of an address, the shortest first. An IPv4 address stands for itself.
fn prefixes(from: Option<IpAddr>) -> [u128; 3] {
    match from.map(|address| address.to_canonical()) {
        Some(IpAddr::V6(address)) => {
            PREFIX_BITS.map(|bits| address.to_bits() & (u128::MAX << (128 - bits)))
        }
        Some(IpAddr::V4(address)) => [address.to_ipv6_mapped().to_bits(); 3],
        None => [u128::MAX; 3],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The addresses of the work that is done, in its order, if all of this arrives first.
    fn served(addresses: impl IntoIterator<Item = String>) -> Vec<String> {
        let queue = Queue::default();
        let order = Arc::new(Mutex::new(Vec::new()));
        for address in addresses {
            let order = Arc::clone(&order);
            let from = Some(address.parse().unwrap());
            queue.push(from, Box::new(move || order.lock().push(address)));
        }
        let mut waiting = queue.waiting.lock();
        std::iter::from_fn(|| waiting.take()).for_each(|work| work());
        assert!(waiting.turns.is_empty());
        order.lock().clone()
    }

    #[test]
    fn addresses_take_turns() {
        let [a, mapped, b, c] = ["10.0.0.1", "::ffff:10.0.0.1", "10.0.0.2", "::ffff:10.0.0.3"];
        assert_eq!(served([a, mapped, a, b, c].map(str::to_owned)), [a, b, c, mapped, a]);
    }

    #[test]
    fn a_flood_leaves_room_and_the_second_turn_to_another_client() {
        type Flood = fn(usize) -> String;
        let floods: [(Flood, &str, usize); 4] = [
            (|_| "2001:db8::1".to_owned(), "2001:db8::2", WAITING_PER_ADDRESS_MAX + 1),
            (|n| format!("2001:db8::{n:x}"), "2001:db8:0:1::1", WAITING_MAX),
            (|n| format!("2001:db8:0:{n:x}::1"), "2001:db8:1::1", WAITING_MAX),
            (|n| format!("2001:db8::{:x}", n % 5), "10.0.0.1", WAITING_MAX),
        ];
        for (flood, other, kept) in floods {
            let flood = || (0..WAITING_MAX + 10).map(flood);
            let order = served(flood().chain([other.to_owned()]).chain(flood().take(10)));
            assert_eq!((order[1].as_str(), order.len()), (other, kept));
        }
    }
}
