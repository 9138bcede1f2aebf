//! Writes by many clients at once, and the figures about them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::failure::Failure;
use crate::global::Global;
use crate::output::progress::Progress;

/// The four sizes of a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Size {
    Small,
    Medium,
    Large,
    Huge,
}

impl Size {
    pub(super) fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "s" | "small" => Self::Small,
            "m" | "medium" => Self::Medium,
            "l" | "large" => Self::Large,
            "xl" | "xLarge" => Self::Huge,
            _ => return None,
        })
    }

    /// Number of clients.
    pub(super) fn clients(self) -> usize {
        match self {
            Self::Small => 50,
            Self::Medium => 200,
            Self::Large => 500,
            Self::Huge => 1000,
        }
    }
}

/// The writes to make.
pub(super) struct Load {
    pub(super) prefix: String,
    pub(super) key_bytes: usize,
    pub(super) value_bytes: usize,
    /// Number of writes; without it, the load ends with the time.
    pub(super) writes: Option<u64>,
    /// Writes per second, and for how long.
    pub(super) pace: Option<(u64, Duration)>,
}

/// Figures about the writes.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Figures {
    writes: u64,
    sum_seconds: f64,
    sum_squares: f64,
    pub(super) slowest_seconds: f64,
    pub(super) errors: BTreeMap<String, u64>,
    pub(super) took: Duration,
}

impl Figures {
    pub(super) fn note(&mut self, seconds: f64) {
        self.writes += 1;
        self.sum_seconds += seconds;
        self.sum_squares += seconds * seconds;
        self.slowest_seconds = self.slowest_seconds.max(seconds);
    }

    /// Writes per second.
    #[expect(clippy::cast_precision_loss, reason = "no load has 2^52 writes")]
    pub(super) fn rate(&self) -> f64 {
        self.writes as f64 / self.took.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    /// The standard deviation of the latency.
    #[expect(clippy::cast_precision_loss, reason = "no load has 2^52 writes")]
    pub(super) fn deviation_seconds(&self) -> f64 {
        let writes = self.writes.max(1) as f64;
        let mean = self.sum_seconds / writes;
        (self.sum_squares / writes - mean * mean).max(0.0).sqrt()
    }
}

impl Load {
    /// Makes the writes, each client one after the other. Every client has its own connection. Once `stop` is set, it only
    /// waits for the writes in flight.
    pub(super) async fn run(
        self,
        global: &Global,
        clients: usize,
        stop: &Arc<AtomicBool>,
    ) -> Result<Figures, Failure> {
        let (load, next) = (Arc::new(self), Arc::new(AtomicU64::new(0)));
        let figures = Arc::new(Mutex::new(Figures::default()));
        let (begun, progress) = (Instant::now(), Arc::new(Progress::new(global.called, "writing")));
        let mut writers = JoinSet::new();
        for _ in 0..clients {
            let client = global.client()?;
            let (load, next, figures) = (load.clone(), next.clone(), figures.clone());
            let (progress, stop) = (progress.clone(), stop.clone());
            writers.spawn(async move {
                while let Some(number) = load.turn(&next, begun).await
                    && !stop.load(Ordering::Relaxed)
                {
                    progress.items(number, load.all());
                    let sent = Instant::now();
                    let value = Bytes::from(vec![0; load.value_bytes]);
                    let result = client.put(load.key(number), value).await;
                    let mut figures = figures.lock();
                    match result {
                        Ok(_) => figures.note(sent.elapsed().as_secs_f64()),
                        Err(error) => {
                            *figures.errors.entry(Failure::from(error).text).or_default() += 1
                        }
                    }
                }
            });
        }
        writers.join_all().await;
        let figures = figures.lock().clone();
        Ok(Figures { took: begun.elapsed(), ..figures })
    }

    /// The number of writes, if the cluster keeps up.
    fn all(&self) -> u64 {
        let paced = self.pace.map(|(rate, duration)| rate.saturating_mul(duration.as_secs()));
        self.writes.or(paced).unwrap_or(0)
    }

    /// Waits until the next write is due; `None` after the last one.
    async fn turn(&self, next: &AtomicU64, begun: Instant) -> Option<u64> {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if self.writes.is_some_and(|writes| number >= writes) {
            return None;
        }
        if let Some((rate, duration)) = self.pace {
            let due = begun + Duration::from_micros(number.saturating_mul(1_000_000) / rate.max(1));
            let end = begun + duration;
            if due >= end || Instant::now() >= end {
                return None;
            }
            sleep_until(due).await;
        }
        Some(number)
    }

    /// Keys spread over the whole prefix, and no two are equal.
    fn key(&self, number: u64) -> Bytes {
        let mut key = Vec::with_capacity(self.prefix.len() + self.key_bytes);
        key.extend_from_slice(self.prefix.as_bytes());
        // An odd factor maps different numbers to different numbers.
        key.extend_from_slice(&number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes());
        key.resize(self.prefix.len() + self.key_bytes, 0);
        key.into()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn figures_are_those_of_statistics() {
        let mut figures = Figures { took: Duration::from_secs(2), ..Figures::default() };
        [0.1, 0.3, 0.1, 0.3].into_iter().for_each(|seconds| figures.note(seconds));
        assert!((figures.rate() - 2.0).abs() < 1e-9);
        assert!((figures.deviation_seconds() - 0.1).abs() < 1e-9);
        assert!((figures.slowest_seconds - 0.3).abs() < 1e-9);
    }

    #[test]
    fn keys_differ_and_have_their_size() {
        let load = Load {
            prefix: "p/".to_owned(),
            key_bytes: 256,
            value_bytes: 0,
            writes: None,
            pace: None,
        };
        let keys: BTreeSet<_> = (0..1000).map(|number| load.key(number)).collect();
        assert_eq!(keys.len(), 1000);
        assert!(keys.iter().all(|key| key.len() == 258 && key.starts_with(b"p/")));
    }
}
