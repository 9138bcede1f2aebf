//! Runs commands under `kvctl lock`, and observes their processes.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result};
use kvd_kit::cluster::Cluster;
use kvd_kit::running::{self, Running};
use kvd_kit::wait;
use rustix::process::Pid;

use crate::kvctl::support::{endpoint, kvctl, patient, start, works};

/// The TTL of a lease whose end a test awaits.
pub(crate) const SHORT: Duration = Duration::from_secs(8);
/// The TTL of a lease that outlives its test.
pub(crate) const LONG: Duration = Duration::from_secs(600);

/// A trap, and the script that runs after it is set.
pub(crate) type Script = (&'static str, &'static str);
pub(crate) const SLEEPS: Script = ("", "sleep 1000");
pub(crate) const IGNORES_TERM: Script = ("trap '' TERM", "while :; do sleep 1000; done");

/// A store, and kvctl to use it.
pub(crate) struct Scene {
    pub(crate) cluster: Cluster,
}

/// A lock that is held while a group of three processes runs.
pub(crate) struct Holder {
    pub(crate) kvctl: Running,
    /// The process group's id.
    group: i32,
}

impl Scene {
    pub(crate) fn new() -> Result<Self> {
        Ok(Self { cluster: start(1)? })
    }

    pub(crate) fn works(&self, arguments: &[&str]) -> Result<String> {
        works(kvctl(&self.cluster).args(arguments))
    }

    /// Takes the lock `held`. The command sets the trap and starts a background process before it reports that it
    /// runs.
    pub(crate) fn hold(&self, ttl: Duration, (trap, script): Script) -> Result<Holder> {
        let ttl = ttl.as_secs().to_string();
        let script = format!("sleep 1000 & {trap}\necho $$; {script}");
        let mut command = kvctl(&self.cluster);
        command.args(["lock", "--ttl", &ttl, "held", "--", "sh", "-c", &script]);
        let mut kvctl = Running::start(command.stdin(Stdio::null()).stdout(Stdio::piped()))?;
        let line = kvctl.lines(1)?;
        let group = line.trim().parse().with_context(|| format!("no number: {line:?}"))?;
        Ok(Holder { kvctl, group })
    }

    /// Number of keys of the lock.
    pub(crate) fn taken(&self) -> Result<usize> {
        let found = self.works(&["get", "held/", "--prefix", "--keys-only"])?;
        Ok(found.lines().filter(|line| !line.is_empty()).count())
    }

    /// The output and the exit code of `lock` and `elect` with this tool, one line for each command.
    pub(crate) fn endings(&self, tool: &Path) -> Result<String> {
        let cases: &[&[&str]] = &[
            &["lock"],
            &["lock", "a", "nosuch"],
            &["lock", "a", "/no/such"],
            &["lock", "a", "echo", "hi"],
            &["lock", "a", "--ttl", "50", "echo", "hi"],
            &["lock", "--", "a", "echo", "-n", "hi"],
            &["lock", "a", "--", "sh", "-c", "echo $ETCD_LOCK_REV >/dev/null; exit 3"],
            &["lock", "a", "--", "sh", "-c", "kill -9 $$"],
            &["elect"],
            &["elect", "e"],
            &["elect", "a", "b", "c"],
        ];
        let mut transcript = String::new();
        for case in cases {
            let mut command = patient(tool);
            command.args(["--endpoints", &endpoint(&self.cluster)]).args(*case);
            let output = running::output(&mut command, b"")?;
            let texts = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
            writeln!(transcript, "{case:?} {:?} {texts:?}", output.status.code())?;
        }
        Ok(transcript)
    }
}

impl Holder {
    /// Number of processes in the group, without zombies.
    pub(crate) fn alive(&self) -> Result<usize> {
        let mut alive = 0;
        for entry in fs::read_dir("/proc")? {
            // The process may have ended meanwhile.
            let Ok(stat) = fs::read_to_string(entry?.path().join("stat")) else { continue };
            let Some((_, stat)) = stat.rsplit_once(')') else { continue };
            let words: Vec<&str> = stat.split_whitespace().collect();
            let [state, _, group, ..] = words.as_slice() else { continue };
            alive += usize::from(*group == self.group.to_string() && *state != "Z");
        }
        Ok(alive)
    }

    /// The guard process between kvctl and the group.
    pub(crate) fn guard(&self) -> Result<Pid> {
        let kvctl = self.kvctl.pid().as_raw_nonzero().to_string();
        for entry in fs::read_dir("/proc")? {
            let path = entry?.path();
            let Ok(stat) = fs::read_to_string(path.join("stat")) else { continue };
            let Some((_, stat)) = stat.rsplit_once(')') else { continue };
            if stat.split_whitespace().nth(1) == Some(&kvctl) {
                let pid = path.file_name().and_then(|name| name.to_str()).context("a number")?;
                return Pid::from_raw(pid.parse()?).context("a process");
            }
        }
        anyhow::bail!("kvctl has no child")
    }

    /// Waits until the whole group is gone.
    pub(crate) fn until_gone(&self) -> Result<()> {
        // Reading all of /proc costs much CPU time, so most of the wait looks only at the group's first process.
        let shell = format!("/proc/{}", self.group);
        wait::until("the shell is gone", || Ok(!Path::new(&shell).exists()))?;
        wait::until("the group is gone", || Ok(self.alive()? == 0))
    }
}
