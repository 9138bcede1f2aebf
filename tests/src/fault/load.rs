//! The clients of all tests that write through faults, and the outcome of each of their calls.
//!
//! The ledger has the outcome of each write. A write's revision must be above every revision acknowledged before it
//! began, and a linearizable read must see everything acknowledged before it began. No key is written twice.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail};
use kvd_client::proto::etcdserverpb::{RangeRequest, ResponseHeader};
use kvd_client::{Client, Error, Options};
use kvd_kit::wait::TIMEOUT;
use parking_lot::{Condvar, Mutex};
use tokio::runtime::Builder;
use tokio::task::JoinSet;

use super::ledger::{Fate, Ledger};

/// Timeout of a write, so that the writers end soon.
const ONE_WRITE: Duration = Duration::from_secs(3);
/// Pause after a failure, because the cluster needs the processor to recover.
const BACKOFF: Duration = Duration::from_millis(20);

/// The size of a load.
#[derive(Clone, Debug)]
pub struct Shape {
    /// Prefix of each key; loads on the same store need different ones.
    pub prefix: String,
    /// Concurrent writers.
    pub writers: usize,
    /// Bytes of each value.
    pub value_bytes: usize,
}

/// What each client does.
#[derive(Clone, Copy, Debug)]
pub struct Habits {
    /// Its calls, again and again in this order.
    pub kinds: &'static [Kind],
    /// Time between two calls.
    pub pause: Duration,
    /// Whether each call has a new connection, like a command line tool.
    pub reconnects: bool,
}

impl Habits {
    /// One put after the other.
    pub const PUTS: Self = Self { kinds: &[Kind::Put], pause: Duration::ZERO, reconnects: false };

    /// The same with a read now and then.
    const MOSTLY_PUTS: Self = {
        use Kind::{Put, Read};
        Self { kinds: &[Put, Put, Put, Put, Put, Put, Put, Put, Read], ..Self::PUTS }
    };
}

/// The kind of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A linearizable read of the client's last acknowledged key.
    Read,
    /// A serializable read.
    Look,
    /// A put.
    Put,
    /// A put with a request id.
    Once,
}

/// How a call ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// The member with this id answered.
    Success(u64),
    /// With this error, after which the call may have had its effect.
    Unknown(String),
    /// With this error, and without an effect.
    Failure(String),
}

/// One call.
#[derive(Clone, Debug)]
pub struct Call {
    /// The number of its client.
    pub client: usize,
    /// What it asked for.
    pub kind: Kind,
    /// When it was sent.
    pub begun: Instant,
    /// When and how it ended, if it has.
    pub ended: Option<(Instant, End)>,
}

/// A load that runs until it is stopped or dropped.
pub struct Load {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<anyhow::Result<()>>>,
}

struct Shared {
    shape: Shape,
    habits: Habits,
    stop: AtomicBool,
    /// Highest revision acknowledged.
    floor: AtomicI64,
    next: AtomicU64,
    progress: Mutex<Progress>,
    acknowledged: Condvar,
}

#[derive(Default)]
struct Progress {
    ledger: Ledger,
    calls: Vec<Call>,
    /// When each write was acknowledged.
    acknowledged: Vec<Instant>,
    wrong: Vec<String>,
}

impl Load {
    /// Starts to write to a cluster.
    pub fn start(endpoints: &[String], shape: Shape) -> anyhow::Result<Self> {
        Self::with(Options::new(endpoints.to_vec()), shape)
    }

    /// The same for a client with these options, apart from its timeouts.
    pub fn with(mut options: Options, shape: Shape) -> anyhow::Result<Self> {
        options.request_timeout = ONE_WRITE;
        // The test judges the members, not how soon a client leaves a slow one.
        options.silence_timeout = ONE_WRITE;
        options.connect_timeout = Duration::from_millis(500);
        Self::of(options, shape, Habits::MOSTLY_PUTS)
    }

    /// Starts clients with exactly these options and habits, in the network namespace of the calling thread.
    pub fn of(options: Options, shape: Shape, habits: Habits) -> anyhow::Result<Self> {
        let progress = Progress { ledger: Ledger::new(shape.value_bytes), ..Progress::default() };
        let shared = Arc::new(Shared {
            shape,
            habits,
            stop: AtomicBool::new(false),
            floor: AtomicI64::new(0),
            next: AtomicU64::new(0),
            progress: Mutex::new(progress),
            acknowledged: Condvar::new(),
        });
        let of_thread = Arc::clone(&shared);
        let thread = std::thread::Builder::new().spawn(move || run_all(&of_thread, &options))?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Waits until this many more writes are acknowledged.
    pub fn wait_acknowledged(&self, more: u64) -> anyhow::Result<()> {
        let goal = self.acknowledged() + more;
        let is_short = |it: &mut Progress| (it.acknowledged.len() as u64) < goal;
        let mut progress = self.shared.progress.lock();
        self.shared.acknowledged.wait_while_for(&mut progress, is_short, TIMEOUT);
        if is_short(&mut progress) {
            bail!("{} of {goal} writes acknowledged, then no more", progress.acknowledged.len());
        }
        Ok(())
    }

    /// How many writes were acknowledged up to now.
    pub fn acknowledged(&self) -> u64 {
        self.shared.progress.lock().acknowledged.len() as u64
    }

    /// The longest time between two acknowledged writes since then, or since the last one.
    pub fn gap(&self, since: Instant) -> Duration {
        let times = &self.shared.progress.lock().acknowledged;
        let (earlier, later) = times.split_at(times.partition_point(|at| *at < since));
        let first = earlier.last().copied().unwrap_or(since);
        let ends = later.iter().copied().chain([Instant::now()]);
        ends.scan(first, |last, at| Some(at - std::mem::replace(last, at)))
            .max()
            .unwrap_or_default()
    }

    /// All calls that were in flight at any time since then.
    pub fn calls(&self, since: Instant) -> Vec<Call> {
        let is_late = |call: &&Call| call.ended.as_ref().is_none_or(|(ended, _)| *ended >= since);
        self.shared.progress.lock().calls.iter().filter(is_late).cloned().collect()
    }

    /// Stops and returns the outcomes of the writes; fails if an answer was wrong.
    pub fn stop(mut self) -> anyhow::Result<Ledger> {
        self.join()?;
        Ok(std::mem::take(&mut self.shared.progress.lock().ledger))
    }

    /// The same, but it also fails if any call did.
    pub fn stop_without_failures(mut self) -> anyhow::Result<Ledger> {
        self.join()?;
        let mut progress = self.shared.progress.lock();
        let has_failed = |call: &&Call| !matches!(call.ended, Some((_, End::Success(_))));
        let failed: Vec<&Call> = progress.calls.iter().filter(has_failed).collect();
        if !failed.is_empty() {
            bail!("{} of {} calls failed: {failed:#?}", failed.len(), progress.calls.len());
        }
        Ok(std::mem::take(&mut progress.ledger))
    }

    fn join(&mut self) -> anyhow::Result<()> {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.join().map_err(|_| anyhow!("the load panicked"))??;
        }
        let wrong = &self.shared.progress.lock().wrong;
        if !wrong.is_empty() {
            bail!("wrong answers: {wrong:#?}");
        }
        Ok(())
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
    }
}

/// Runs all clients on this thread.
fn run_all(shared: &Arc<Shared>, options: &Options) -> anyhow::Result<()> {
    Builder::new_current_thread().enable_all().build()?.block_on(async {
        let clients =
            (0..shared.shape.writers).map(|it| run(Arc::clone(shared), options.clone(), it));
        clients.collect::<JoinSet<_>>().join_all().await.into_iter().collect()
    })
}

async fn run(shared: Arc<Shared>, options: Options, number: usize) -> anyhow::Result<()> {
    let Habits { kinds, pause, reconnects } = shared.habits;
    let mut client = Client::lazy(options.clone())?;
    // The session is opened at the beginning, while all members run; otherwise such a call could end as unknown.
    let with_ids = match kinds.contains(&Kind::Once) {
        true => client.exactly_once().await?,
        false => client.clone(),
    };
    let mut last_key = None;
    for kind in kinds.iter().copied().cycle().take_while(|_| !shared.stop.load(Ordering::Relaxed)) {
        if reconnects {
            client = Client::lazy(options.clone())?;
        }
        let call = Call { client: number, kind, begun: Instant::now(), ended: None };
        let at = shared.begin(call);
        let answer = match kind {
            Kind::Put => shared.put(&client, &mut last_key).await,
            Kind::Once => shared.put(&with_ids, &mut last_key).await,
            Kind::Read | Kind::Look => shared.read(&client, last_key.as_deref(), kind).await,
        };
        let pause = if answer.is_ok() { pause } else { pause.max(BACKOFF) };
        let end = match answer {
            Ok(header) => End::Success(header.member_id),
            Err(error) if error.outcome_is_unknown() => End::Unknown(error.to_string()),
            Err(error) => End::Failure(error.to_string()),
        };
        shared.progress.lock().calls[at].ended = Some((Instant::now(), end));
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
    Ok(())
}

impl Shared {
    /// Notes a call; returns its position.
    fn begin(&self, call: Call) -> usize {
        let calls = &mut self.progress.lock().calls;
        calls.push(call);
        calls.len() - 1
    }

    /// Puts a new key, which becomes `last_key` if it is acknowledged.
    async fn put(
        &self,
        client: &Client,
        last_key: &mut Option<String>,
    ) -> Result<ResponseHeader, Error> {
        let key = format!("{}{:08}", self.shape.prefix, self.next.fetch_add(1, Ordering::Relaxed));
        let value = Ledger::value_of(&key, self.shape.value_bytes);
        let floor = self.floor.load(Ordering::Relaxed);
        let answer = client.put(key.clone(), value).await.map(|it| it.header.unwrap_or_default());
        let mut progress = self.progress.lock();
        let fate = match &answer {
            Ok(ResponseHeader { revision, .. }) => {
                if *revision <= floor {
                    progress
                        .wrong
                        .push(format!("{key} at {revision}, begun when {floor} was told"));
                }
                self.floor.fetch_max(*revision, Ordering::Relaxed);
                progress.acknowledged.push(Instant::now());
                *last_key = Some(key.clone());
                Fate::Acknowledged(*revision)
            }
            Err(error) => {
                // A failed test prints this.
                eprintln!("{key}: {error}");
                if error.outcome_is_unknown() { Fate::Unknown } else { Fate::Refused }
            }
        };
        progress.ledger.note(key, fate);
        self.acknowledged.notify_all();
        answer
    }

    /// Reads a key that was acknowledged, if there is one, from any member.
    async fn read(
        &self,
        client: &Client,
        written: Option<&str>,
        kind: Kind,
    ) -> Result<ResponseHeader, Error> {
        let (floor, key) =
            (self.floor.load(Ordering::Relaxed), written.unwrap_or(&self.shape.prefix));
        let serializable = kind == Kind::Look;
        let request =
            RangeRequest { key: key.to_owned().into(), serializable, ..Default::default() };
        let reply = client.range(request).await?;
        let (header, found) = (reply.header.unwrap_or_default(), reply.kvs.len());
        let revision = header.revision;
        if !serializable && (written.is_some() && found == 0 || revision < floor) {
            let wrong = format!(
                "a read of {key} at revision {revision} found {found} keys when {floor} had been told"
            );
            self.progress.lock().wrong.push(wrong);
        }
        Ok(header)
    }
}
