//! Commands that run on: watches, and leases that are kept alive. Each step waits for the expected stdout of the one
//! before, so that nothing depends on timing.

use std::fmt::Write as _;
use std::io::Write as _;
use std::net::Ipv4Addr;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;

use anyhow::{Context, Result};
use kvd_kit::cluster::Program;
use kvd_kit::running::Running;
use rustix::process::Signal;

use crate::kvctl::support::{Single, flags, patient, works};

/// The seconds of a lease. It must outlive the start of a tool on a busy machine, and is renewed after a third of it.
const TTL: &str = "12";

/// How a running process is ended.
#[derive(Clone, Copy)]
enum End {
    /// By an interrupt, as from a keyboard.
    Interrupt,
    /// By the end of its stdin.
    Eof,
    /// It ends by itself.
    Itself,
    /// By revoking its lease; the number of renewals until then is not compared.
    Revoked,
}
use End::{Eof, Interrupt, Itself, Revoked};

/// One command line: its arguments (`$LEASE` is a fresh lease), its environment, its stdin, the number
/// of stdout lines to wait for, and how it is ended then.
struct Case(
    &'static [&'static str],
    &'static [(&'static str, &'static str)],
    &'static str,
    usize,
    End,
);

const NONE: &[(&str, &str)] = &[];
const KEY: &[(&str, &str)] = &[("ETCDCTL_WATCH_KEY", "b")];
const RANGE: &[(&str, &str)] = &[("ETCDCTL_WATCH_KEY", "a"), ("ETCDCTL_WATCH_RANGE_END", "c")];
const SHOW: &str =
    "echo $0 $ETCD_WATCH_REVISION $ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY $ETCD_WATCH_VALUE";

/// The history has a=1, a=2, b="1 \xff", the deletion of b, and c=3 at revisions 2 to 6; the first is compacted.
const CASES: &[Case] = &[
    Case(&["watch", "a", "--rev", "3"], NONE, "", 3, Interrupt),
    Case(&["watch", "a", "c", "--rev", "3", "--prev-kv"], NONE, "", 11, Interrupt),
    Case(&["watch", "", "--prefix", "--rev", "3"], NONE, "", 12, Interrupt),
    Case(&["watch", "b", "--prefix", "--rev", "3", "--hex"], NONE, "", 6, Interrupt),
    Case(&["watch", "b", "--rev", "3", "--prev-kv", "-w", "json"], NONE, "", 1, Interrupt),
    Case(&["watch", "b", "--rev", "3", "--prev-kv", "-w", "fields"], NONE, "", 24, Interrupt),
    Case(&["watch", "a", "--rev", "3", "-w", "table"], NONE, "", 0, Itself),
    // Of three keys, only the first counts.
    Case(&["watch", "a", "b", "c", "--rev", "3"], NONE, "", 3, Interrupt),
    Case(&["watch", "--rev", "3"], KEY, "", 6, Interrupt),
    Case(&["watch", "--rev", "3"], RANGE, "", 9, Interrupt),
    Case(&["watch", "b", "--rev", "3"], KEY, "", 0, Itself),
    Case(&["watch", "--prefix", "--rev", "3"], RANGE, "", 0, Itself),
    Case(&["watch"], &[("ETCDCTL_WATCH_RANGE_END", "c")], "", 0, Itself),
    Case(&["watch", "b", "--rev", "3", "--", "sh", "-c", SHOW, "x y"], NONE, "", 8, Interrupt),
    Case(&["watch", "--rev", "3", "--", "echo", "ran"], KEY, "", 8, Interrupt),
    Case(&["watch", "b", "--", "echo", "ran"], KEY, "", 0, Itself),
    Case(&["watch", "b", "--rev", "3", "--", "false"], NONE, "", 0, Itself),
    Case(&["watch", "b", "--rev", "3", "--", "sh", "-c", "kill -9 $$", "\""], NONE, "", 0, Itself),
    Case(&["watch", "b", "--rev", "3", "--", "/none", "x"], NONE, "", 0, Itself),
    Case(&["watch", "b", "--rev", "3", "--", "no-such-program"], NONE, "", 0, Itself),
    Case(&["watch", "zz", "--progress-notify"], NONE, "", 2, Interrupt),
    Case(&["watch", "zz", "--progress-notify", "-w", "json"], NONE, "", 2, Interrupt),
    Case(&["watch", "zz", "--progress-notify", "-w", "fields"], NONE, "", 5, Interrupt),
    Case(&["watch", "-i"], NONE, "watch b --rev 3\n", 6, Eof),
    Case(&["watch", "-i"], NONE, "watch \"b\" --rev 3 --prev-kv\n", 8, Eof),
    Case(&["watch", "-i"], NONE, "watch b --rev 3 -- echo \"x y\" z\n", 8, Eof),
    Case(&["watch", "-i"], NONE, "watch b --rev 3 -- false\n", 0, Itself),
    Case(&["watch", "-i"], NONE, "watch zz\nwatch yy\nprogress\n", 2, Eof),
    Case(&["watch", "-i"], NONE, "watch b a\nwatch b --rev 3\n", 6, Eof),
    Case(&["watch", "-i"], KEY, "watch --rev 3\n", 6, Eof),
    Case(&["watch", "-i"], KEY, "watch b\n", 0, Itself),
    Case(&["lease", "keep-alive", "$LEASE"], NONE, "", 2, Interrupt),
    Case(&["lease", "keep-alive", "$LEASE"], NONE, "", 1, Revoked),
    Case(&["lease", "keep-alive", "$LEASE", "-w", "json"], NONE, "", 2, Interrupt),
    Case(&["lease", "keep-alive", "$LEASE", "-w", "fields"], NONE, "", 12, Interrupt),
];

/// Runs all cases with this tool on a fresh server. Each line has a case, its expected lines of stdout (all of stdout
/// if the process ends by itself), stderr, the exit code and the signal.
pub(crate) fn transcript(server: &Program, tool: &Path, address: Ipv4Addr) -> Result<String> {
    let member = Single::start(server, address, &flags(1))?;
    let endpoint = member.endpoint.as_str();
    let history: [&[&str]; 6] = [
        &["put", "a", "1"],
        &["put", "a", "2"],
        &["put", "b", "1 é"],
        &["del", "b"],
        &["put", "c", "3"],
        &["compaction", "3"],
    ];
    for arguments in history {
        works(command(tool, endpoint).args(arguments))?;
    }
    let mut transcript = String::new();
    // The cases mostly wait and change no key, so several run at once.
    for cases in CASES.chunks(7) {
        let answers: Vec<_> = thread::scope(|scope| {
            let start = |case| scope.spawn(move || answer(tool, endpoint, case));
            let threads: Vec<_> = cases.iter().map(start).collect();
            threads.into_iter().map(|thread| thread.join().expect("no case panics")).collect()
        });
        for (Case(arguments, environment, input, ..), answer) in cases.iter().zip(answers) {
            let case = format!("{arguments:?} {environment:?} {input:?}");
            writeln!(transcript, "{case} {}", answer.with_context(|| case.clone())?)?;
        }
    }
    Ok(transcript)
}

/// Masks the ids and the term in a transcript, which depend on the server.
pub(crate) fn portable(transcript: &str) -> String {
    let json = ["cluster_id", "member_id", "raft_term"].map(|name| format!(r#"\"{name}\":"#));
    let fields = ["ClusterID", "MemberID", "RaftTerm"].map(|name| format!(r#"\"{name}\" : "#));
    json.iter().chain(&fields).fold(transcript.to_owned(), |text, mark| {
        let parts =
            text.split(mark).map(|part| part.trim_start_matches(|c: char| c.is_ascii_digit()));
        parts.collect::<Vec<_>>().join(&format!("{mark}N"))
    })
}

fn answer(tool: &Path, endpoint: &str, case: &Case) -> Result<String> {
    let Case(arguments, environment, input, awaited, end) = case;
    let mut lease = String::new();
    if arguments.contains(&"$LEASE") {
        let granted = works(command(tool, endpoint).args(["lease", "grant", TTL]))?;
        granted.split(' ').nth(1).context("a grant names its lease")?.clone_into(&mut lease);
    }
    let arguments = arguments.iter().map(|&word| if word == "$LEASE" { &lease } else { word });
    let mut piped = command(tool, endpoint);
    piped.args(arguments).envs(environment.iter().copied());
    piped.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut process = Running::start(&mut piped)?;
    let mut stdin = process.stdin()?;
    stdin.write_all(input.as_bytes())?;
    let mut stdout = process.lines(*awaited)?;
    match end {
        Interrupt => process.signal(Signal::INT)?,
        Revoked => drop(works(command(tool, endpoint).args(["lease", "revoke", &lease]))?),
        Eof => drop(stdin),
        Itself => {}
    }
    let output = process.finish()?;
    let (rest, stderr) = (String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?);
    match end {
        Interrupt => {}
        Revoked => rest.lines().next_back().unwrap_or_default().clone_into(&mut stdout),
        Eof | Itself => stdout.push_str(&rest),
    }
    if !lease.is_empty() {
        let decimal = i64::from_str_radix(&lease, 16)?.to_string();
        stdout = stdout.replace(&lease, "LEASE").replace(&decimal, "LEASE");
    }
    Ok(format!("{stdout:?} {stderr:?} {:?} {:?}", output.status.code(), output.status.signal()))
}

fn command(tool: &Path, endpoint: &str) -> Command {
    // Restores the default for interrupts: a shell ignores them for background processes, and the tool would inherit
    // that.
    let mut command = patient("env");
    command.arg("--default-signal=INT").arg(tool).arg(format!("--endpoints={endpoint}"));
    command
}
