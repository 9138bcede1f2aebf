//! Limits handshakes under way, so that clients that begin thousands and finish none do not keep others out.
//!
//! A client needs milliseconds for a handshake. So if there are too many, the oldest gives way to a new one; it is
//! taken from the same address if that address has begun more than half of them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::limits::{HANDSHAKE_PATIENCE, HANDSHAKES_MAX};

/// The handshakes under way on the ports of one kind.
#[derive(Debug)]
pub(super) struct Handshakes {
    under_way: Mutex<UnderWay>,
    max: usize,
}

#[derive(Debug, Default)]
struct UnderWay {
    begun: u64,
    /// In the order in which they began.
    handshakes: BTreeMap<u64, Handshake>,
    /// The number of each address.
    counts: BTreeMap<Option<IpAddr>, usize>,
}

#[derive(Debug)]
struct Handshake {
    from: Option<IpAddr>,
    since: Instant,
    /// Dropped to end the handshake.
    _goes_on: oneshot::Sender<()>,
}

/// Permission for one handshake, until it is dropped.
#[derive(Debug)]
pub(super) struct Turn {
    handshakes: Arc<Handshakes>,
    number: u64,
    ends: oneshot::Receiver<()>,
}

impl Handshakes {
    /// Handshakes may take a quarter of the connections at most.
    pub(super) fn new(connections_max: usize) -> Self {
        Self { under_way: Mutex::default(), max: (connections_max / 4).clamp(1, HANDSHAKES_MAX) }
    }

    /// Begins a handshake; `None` if there are too many and none has lasted long enough to give way.
    pub(super) fn begin(self: &Arc<Self>, from: Option<IpAddr>) -> Option<Turn> {
        let now = Instant::now();
        let mut under_way = self.under_way.lock();
        let from_there = under_way.counts.get(&from).copied().unwrap_or_default();
        let has_most = from_there >= self.max.div_ceil(2);
        if has_most || under_way.handshakes.len() >= self.max {
            let mut all = under_way.handshakes.iter();
            let (number, oldest) = all.find(|(_, one)| !has_most || one.from == from)?;
            if now.duration_since(oldest.since) < HANDSHAKE_PATIENCE {
                return None;
            }
            let number = *number;
            under_way.end(number);
        }
        let (goes_on, ends) = oneshot::channel();
        let number = under_way.begun;
        under_way.begun += 1;
        *under_way.counts.entry(from).or_default() += 1;
        under_way.handshakes.insert(number, Handshake { from, since: now, _goes_on: goes_on });
        drop(under_way);
        Some(Turn { handshakes: Arc::clone(self), number, ends })
    }
}

impl UnderWay {
    fn end(&mut self, number: u64) {
        let Some(Handshake { from, .. }) = self.handshakes.remove(&number) else { return };
        if let Some(count) = self.counts.get_mut(&from) {
            *count -= 1;
            if *count == 0 {
                self.counts.remove(&from);
            }
        }
    }
}

impl Turn {
    /// Returns when the handshake has to give way.
    pub(super) async fn is_taken(&mut self) {
        let _sender_is_gone = (&mut self.ends).await;
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.handshakes.under_way.lock().end(self.number);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_oldest_gives_way_and_new_ones_do_not_wait() {
        let handshakes = Arc::new(Handshakes::new(16));
        let address = |last: u8| Some(IpAddr::from([10, 0, 0, last]));
        let mut flood: Vec<Turn> = (0..2).filter_map(|_| handshakes.begin(address(1))).collect();
        assert_eq!(flood.len(), 2);
        assert!(handshakes.begin(address(1)).is_none(), "half of them are from there");
        let _other = handshakes.begin(address(2)).unwrap();
        tokio::time::advance(HANDSHAKE_PATIENCE).await;
        let _newer = handshakes.begin(address(1)).unwrap();
        assert!(flood[0].is_taken().now_or_never().is_some());
        assert!(flood[1].is_taken().now_or_never().is_none());
        let _last = handshakes.begin(address(3)).unwrap();
        let _more = handshakes.begin(address(4)).unwrap();
        assert!(flood[1].is_taken().now_or_never().is_some(), "the oldest of all");
        drop(flood);
        assert_eq!(handshakes.under_way.lock().handshakes.len(), 4);
        assert_eq!(handshakes.under_way.lock().counts.values().sum::<usize>(), 4);
    }
}
