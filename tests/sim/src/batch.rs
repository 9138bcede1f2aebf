//! Runs many seeds, each in its own process, with one process per processor at a time.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use parking_lot::Mutex;

use crate::report::{Coverage, Report};

/// Real time after which a run counts as stuck. A task that never sleeps stops simulated time, so no simulated clock
/// can notice it.
const STUCK: Duration = Duration::from_secs(300);

/// The same with a mutant. Such a run finds nothing, so the search had better go on.
const MUTANT_STUCK: Duration = Duration::from_secs(60);

/// How to run seeds.
#[derive(Clone, Debug)]
pub struct Runner {
    /// The simulator's program.
    pub program: PathBuf,
    /// The mutant that the server has, if any.
    pub mutant: Option<String>,
}

/// What happens in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Script<'a> {
    /// Random faults.
    Faults,
    /// The [drill](crate::drill) of this name.
    Drill(&'a str),
    /// The scene of this name.
    Scene(&'a str),
}

/// Why a seed failed.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The seed.
    pub seed: u64,
    /// The violation, and the command that reproduces it.
    pub what: String,
}

/// The totals of a batch.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// Seeds that ran.
    pub seeds: u64,
    /// Calls of all clients.
    pub calls: u64,
    /// Revisions of all stores.
    pub revisions: u64,
    /// Checks of invariants.
    pub looks: u64,
    /// Simulated time.
    pub simulated: Duration,
    /// The slowest convergence, with its seed.
    pub slowest: (Duration, u64),
    /// The highest [`Report::unserved_percent`], with its seed.
    pub unserved: (u64, u64),
    /// Number of events of each kind.
    pub coverage: Coverage,
    /// The seeds that failed.
    pub failures: Vec<Failure>,
}

impl Runner {
    /// Runs a script with one seed; returns what it prints.
    ///
    /// # Errors
    /// The violation, and the command that reproduces it.
    pub fn play(&self, script: Script<'_>, seed: u64) -> Result<String, String> {
        let arguments = self.arguments(script, seed);
        let again = format!("{} {} --log", self.program.display(), arguments.join(" "));
        let failed = |what: String| format!("{what}\nsee it again: {again}");
        let output = self.output(&arguments).map_err(failed)?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end().to_owned();
        match output.status.success() {
            true => Ok(text(&output.stdout)),
            false => Err(failed(text(&output.stderr))),
        }
    }

    /// Runs a script with its members' log; returns log and report, byte by byte.
    ///
    /// # Errors
    /// If it cannot be started, or does not end.
    pub fn log(&self, script: Script<'_>, seed: u64) -> Result<(Vec<u8>, Vec<u8>), String> {
        let output = self.output(&[self.arguments(script, seed), vec!["--log".into()]].concat())?;
        Ok((output.stderr, output.stdout))
    }

    /// The names of all scenes.
    ///
    /// # Errors
    /// If the program cannot be started.
    pub fn scenes(&self) -> Result<Vec<String>, String> {
        let output = self.output(&["--scenes".to_owned()])?;
        Ok(String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect())
    }

    /// Runs random faults with each of these seeds.
    #[must_use]
    pub fn run_all(&self, seeds: &[u64]) -> Batch {
        let run = |seed: &u64| {
            let report = self.play(Script::Faults, *seed).and_then(|report| {
                serde_json::from_str(&report).map_err(|error| format!("no report: {error}"))
            });
            report.inspect_err(|what| eprintln!("seed {seed}: {what}"))
        };
        let mut batch = Batch::default();
        for (seed, result) in seeds.iter().zip(in_parallel(seeds, run)) {
            batch.add(*seed, result);
        }
        batch
    }

    fn arguments(&self, script: Script<'_>, seed: u64) -> Vec<String> {
        let script = match script {
            Script::Faults => None,
            Script::Drill(name) => Some(format!("--drill={name}")),
            Script::Scene(name) => Some(format!("--scene={name}")),
        };
        let mutant = self.mutant.iter().map(|mutant| format!("--mutant={mutant}"));
        std::iter::once(seed.to_string()).chain(script).chain(mutant).collect()
    }

    fn output(&self, arguments: &[String]) -> Result<std::process::Output, String> {
        let mut command = Command::new(&self.program);
        command.args(arguments).env("RUST_BACKTRACE", "0");
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let child = command.spawn().map_err(|error| format!("cannot start: {error}"))?;
        let stuck = if self.mutant.is_some() { MUTANT_STUCK } else { STUCK };
        let watched = Watched::over(child.id(), stuck);
        let output = child.wait_with_output();
        if watched.was_stuck() {
            return Err("time stands still".to_owned());
        }
        output.map_err(|error| format!("cannot be read: {error}"))
    }
}

/// Calls `each` for all items, with one call per processor at a time; returns the results in their order.
pub fn in_parallel<T: Sync, R: Send>(all: &[T], each: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let done = Mutex::new(Vec::new());
    let workers = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..workers.min(all.len()) {
            scope.spawn(|| {
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    let Some(one) = all.get(at) else { return };
                    let result = each(one);
                    done.lock().push((at, result));
                }
            });
        }
    });
    let mut done = done.into_inner();
    done.sort_by_key(|(at, _)| *at);
    done.into_iter().map(|(_, result)| result).collect()
}

/// Kills a process that takes too long.
struct Watched {
    done: mpsc::Sender<()>,
    thread: std::thread::JoinHandle<bool>,
}

impl Watched {
    fn over(process: u32, stuck: Duration) -> Self {
        let (done, is_done) = mpsc::channel::<()>();
        let thread = std::thread::spawn(move || {
            if is_done.recv_timeout(stuck) != Err(RecvTimeoutError::Timeout) {
                return false;
            }
            // If it has already ended, it was not stuck, and its output has the result.
            let killed = Command::new("sh").args(["-c", &format!("kill -9 {process}")]).status();
            killed.is_ok_and(|status| status.success())
        });
        Self { done, thread }
    }

    fn was_stuck(self) -> bool {
        drop(self.done);
        self.thread.join().unwrap_or(false)
    }
}

impl Batch {
    fn add(&mut self, seed: u64, result: Result<Report, String>) {
        self.seeds += 1;
        match result {
            Ok(report) => {
                self.calls += report.calls;
                self.revisions += report.revisions;
                self.looks += report.looks;
                self.simulated += report.simulated;
                self.slowest = self.slowest.max((report.converged_after, seed));
                self.unserved = self.unserved.max((report.unserved_percent, seed));
                self.coverage.join(&report.coverage);
            }
            Err(what) => self.failures.push(Failure { seed, what }),
        }
    }

    /// The totals as text, one per line.
    #[must_use]
    pub fn text(&self) -> String {
        let mut lines = vec![
            format!("{:>12}  seeds", self.seeds),
            format!("{:>12}  violations", self.failures.len()),
            format!("{:>12}  simulated seconds", self.simulated.as_secs()),
            format!("{:>12}  calls", self.calls),
            format!("{:>12}  revisions", self.revisions),
            format!("{:>12}  looks at an invariant", self.looks),
            format!(
                "{:>12}  ms, the slowest convergence (seed {})",
                self.slowest.0.as_millis(),
                self.slowest.1
            ),
            format!(
                "{:>12}  % of the limit, the longest time without progress (seed {})",
                self.unserved.0, self.unserved.1
            ),
        ];
        lines.extend(self.coverage.iter().map(|(what, times)| format!("{times:>12}  {what}")));
        lines.extend(self.failures.iter().map(|one| format!("seed {}: {}", one.seed, one.what)));
        lines.join("\n")
    }
}
