//! Invocations for which kvctl prints what etcd's tools print. Values that differ between runs are masked: times, lease
//! ids, sizes on disk.
//!
//! The answers of etcd 3.6 and 3.7 are also recorded, so that kvctl on kvd can be compared with them without an etcd.

mod closed;
mod mask;
mod names;
mod operator;
mod recording;
mod wire;

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use kvd_kit::cluster::{Program, loopback_address};
use kvd_kit::programs::Etcd;
use kvd_kit::{running, settings};
use tempfile::TempDir;

pub(crate) use self::closed::Closed;
use self::mask::{after, mask, without_blanks};
use crate::kvctl::support::{KVCTL, RECORD, Single, bare, link, patient, recorded, recording_path};

/// One invocation: its arguments, separated by blanks (`''` is an empty one, `$LEASE` the last granted lease, `_`
/// inside an argument stands for a blank), and its stdin.
#[derive(Clone, PartialEq)]
pub(crate) struct Case(&'static str, &'static str, Compare);

/// The parts of the output that must be equal, besides the exit code.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Compare {
    /// stdout, and the errors on stderr.
    All,
    /// Only stdout, because etcdctl's error text shows internals.
    Stdout,
    /// Only the errors on stderr, because some releases print a usage text on stdout.
    Errors,
    /// Nothing else, because one of the tools prints a usage text or panics.
    Code,
}
use Compare::{All, Code, Errors, Stdout};

/// The releases whose answers are recorded.
const RECORDED: [&str; 2] = ["3.6", "3.7"];

/// The first case after which keys are missing. The snapshot is made before it.
const DELETES: &str = "del a";

/// etcdctl writes the key before it notices the unsupported format, so later revisions differ.
const LAST: &[Case] = &[Case("put x 1 -w table", "", All)];

const CASES: &[Case] = &[
    // Single members, before the first write.
    Case("endpoint status", "", All),
    Case("endpoint status -w table", "", All),
    Case("endpoint status -w json", "", All),
    Case("endpoint status -w fields", "", All),
    Case("endpoint status -w protobuf", "", All),
    Case("endpoint status --cluster", "", All),
    Case("endpoint status ignored", "", All),
    Case("endpoint health", "", All),
    Case("endpoint health --cluster", "", All),
    Case("endpoint health -w json", "", All),
    Case("endpoint health -w fields", "", All),
    Case("endpoint hashkv", "", All),
    Case("member list", "", All),
    Case("member list -w table", "", All),
    Case("member list -w json", "", All),
    Case("member list -w fields", "", All),
    Case("member list -w protobuf", "", All),
    Case("--hex member list", "", All),
    Case("--hex member list -w json", "", All),
    Case("--hex member list -w fields", "", All),
    // Writing and reading.
    Case("put a 1", "", All),
    Case("put a 2 --prev-kv", "", All),
    Case("put b _x\"\\ -w json", "", All),
    Case("put b 8 --prev-kv -w json", "", All),
    Case("put b 9 --prev-kv -w fields", "", All),
    Case("put b 9 -w protobuf", "", All),
    Case("put --prev-kv c 3", "", All),
    Case("put d", "from stdin\n", All),
    Case("put d", "", All),
    Case("put", "", All),
    Case("put e 1 2", "", All),
    Case("put e --ignore-value", "", All),
    Case("put nothing --ignore-value", "", All),
    Case("put e 1 --ignore-value", "", All),
    Case("put e 1 --ignore-lease", "", All),
    Case("put e 1 --lease=12zz", "", All),
    Case("put e 1 --lease 1234", "", All),
    Case("put '' 1", "", All),
    Case("put é <ü&>", "", All),
    Case("get a", "", All),
    Case("get a -w json", "", All),
    Case("get a -w fields", "", All),
    Case("get a -w protobuf", "", All),
    Case("get a -w table", "", All),
    Case("get a -w yaml", "", All),
    Case("get nothing", "", All),
    Case("get nothing -w json", "", All),
    Case("get a d", "", All),
    Case("get a d e", "", All),
    Case("get a --prefix --limit 1 -w fields", "", All),
    Case("get --prefix '' -w json", "", All),
    Case("get --from-key '' -w fields", "", All),
    Case("get --from-key c", "", All),
    Case("get --prefix '' --keys-only", "", All),
    Case("get --prefix '' --print-value-only --order DESCEND --sort-by VALUE", "", All),
    Case("get --prefix '' --order descend --sort-by modify", "", All),
    Case("get --prefix '' --order ASCEND --sort-by KEY --limit=2 -w json", "", All),
    Case("get --prefix '' --sort-by CREATE", "", All),
    Case("get --prefix '' --count-only -w fields", "", All),
    Case("get a --count-only", "", All),
    Case("get a --count-only --keys-only", "", All),
    Case("get a --print-value-only -w json", "", All),
    Case("get a --rev 2", "", All),
    Case("get a --rev 9999", "", All),
    Case("get a --consistency s", "", All),
    Case("get a --consistency q", "", All),
    Case("get a --order up", "", All),
    Case("get a --sort-by size", "", All),
    Case("get a b --prefix", "", All),
    Case("get a --prefix --from-key", "", All),
    Case("get", "", All),
    Case("get ''", "", All),
    Case("get --hex a", "", All),
    Case("get --hex=true a -w json", "", All),
    Case("get --hex=false a", "", All),
    Case("ge a", "", All),
    Case("get --prefix=true '' --keys-only=1", "", All),
    Case("get a --prefix=false --print-value-only=true", "", All),
    Case("get a --prefix=perhaps", "", Code),
    Case("txn", "\nget a --prefix=true\nput v 1 --prev-kv=false\n\n\n", All),
    Case("get a --bogus", "", Code),
    Case("get a --limit x", "", Code),
    Case("bogus", "", Code),
    // Transactions.
    Case("txn", "val(\"a\") = \"2\"\n\nput k \"x y\"\nget a\ndel c --prev-kv\n\nput k no\n\n", All),
    Case(
        "txn",
        "value(\"a\") != \"2\"\nver(\"a\") > \"0\"\n\nput k x\n\nget a\nget \"\" --prefix\n\n",
        All,
    ),
    Case(
        "txn -w fields",
        "c(\"a\") > \"1\"\n\nget a --prefix\ndel zz\nput p u --prev-kv\nput q u\n\n\n",
        All,
    ),
    Case(
        "txn -w json",
        "m(\"a\") < \"1000\"\n\nget a\ndel zz\nput p u --prev-kv\nget zz\n\n\n",
        All,
    ),
    Case("txn -w protobuf", "version(\"a\") = \"2\"\n\nget a\n\n\n", All),
    Case("txn --hex", "create(\"a\") = \"7\"\n\nget a\n\nget b\n\n", All),
    Case("txn -i", "mod(\"zz\") = \"0\"\n\nget a\n\n\n", All),
    Case("txn", "\nput \"q r\" \"x\\ny\"\nget \"q r\" --keys-only\n\n\n", All),
    Case("txn", "\n\n\n", All),
    Case("txn", "\n\n", All),
    Case("txn", "", All),
    Case("txn", "foo\n\n\n\n", All),
    Case("txn", "foo(\"a\") = \"b\"\n\n\n\n", All),
    Case("txn", "ver(\"a\") = \"b\"\n\n\n\n", All),
    Case("txn", "val(\"a\") = b\n\n\n\n", Stdout),
    Case("txn", "\nfrob k\n\n\n", All),
    Case("txn", "\nput s 1\nput s 2\n\n\n", All),
    Case("txn extra", "", All),
    // Deleting and compacting.
    Case("del a", "", All),
    Case("del a -w json", "", All),
    Case("del b --prev-kv", "", All),
    Case("del d --prev-kv -w fields", "", All),
    Case("del e --prev-kv -w json", "", All),
    Case("del a b c", "", All),
    Case("del", "", All),
    Case("del a b --prefix", "", All),
    Case("del --prefix ''", "", All),
    Case("del --from-key z", "", All),
    Case("compaction 3", "", All),
    Case("compaction 3", "", All),
    Case("compaction 9999", "", All),
    Case("compaction x", "", All),
    Case("compaction 99999999999999999999", "", All),
    Case("compaction", "", All),
    Case("compaction 5 --physical", "", All),
    Case("get a --rev 2", "", All),
    // If no key is left, etcd's hash depends on what its compaction has deleted so far.
    Case("put left 1", "", All),
    Case("endpoint hashkv --rev 6", "", All),
    Case("endpoint hashkv -w table", "", All),
    Case("endpoint hashkv -w json", "", All),
    Case("endpoint hashkv -w fields", "", All),
    Case("endpoint hashkv --cluster", "", All),
    Case("endpoint hashkv --rev 9999", "", All),
    // Leases, after the hashes, which depend on the lease ids.
    Case("lease grant 100", "", All),
    Case("put l 1 --lease $LEASE", "", All),
    Case("lease revoke $LEASE", "", All),
    Case("get l", "", All),
    Case("lease grant 60 -w json", "", All),
    Case("lease grant 60 -w fields", "", All),
    Case("lease grant 60", "", All),
    Case("lease revoke $LEASE -w json", "", All),
    Case("lease grant 60", "", All),
    Case("lease revoke $LEASE -w fields", "", All),
    Case("lease grant", "", All),
    Case("lease grant 1 2 3", "", All),
    Case("lease grant x", "", All),
    Case("lease grant 99999999999", "", All),
    Case("lease revoke", "", All),
    Case("lease revoke zz", "", All),
    Case("lease revoke 1234", "", All),
    Case("lease list", "", All),
    Case("lease list -w json", "", All),
    Case("lease list -w fields", "", All),
    Case("lease list -w protobuf", "", All),
    Case("lease list -w table", "", All),
    Case("lease grant 1000", "", All),
    Case("lease timetolive $LEASE --keys", "", All),
    Case("lease timetolive $LEASE --keys -w json", "", All),
    Case("put held/1 1 --lease $LEASE", "", All),
    Case("lease timetolive $LEASE", "", All),
    Case("lease timetolive $LEASE --keys", "", All),
    Case("lease timetolive $LEASE --keys --hex", "", All),
    Case("lease timetolive $LEASE -w json", "", All),
    Case("lease timetolive $LEASE --keys -w json", "", All),
    Case("lease timetolive $LEASE --keys -w fields", "", All),
    Case("lease timetolive $LEASE --keys -w protobuf", "", All),
    Case("lease timetolive $LEASE -w table", "", All),
    Case("lease timetolive 1234", "", All),
    Case("lease timetolive 1234 --keys -w json", "", All),
    Case("lease timetolive 1234 -w fields", "", All),
    Case("lease timetolive", "", All),
    Case("lease timetolive zz", "", All),
    Case("lease timetolive 1 2", "", All),
    Case("lease keep-alive $LEASE --once", "", All),
    Case("lease keep-alive $LEASE --once -w json", "", All),
    Case("lease keep-alive $LEASE --once -w fields", "", All),
    Case("lease keep-alive $LEASE --once -w protobuf", "", All),
    Case("lease keep-alive $LEASE --once -w table", "", All),
    Case("lease keep-alive $LEASE -w table", "", All),
    Case("lease keep-alive --once 1234", "", All),
    Case("lease keep-alive 1234", "", All),
    Case("lease keep-alive 1234 -w json", "", All),
    Case("lease keep-alive 1234 -w table", "", All),
    Case("lease keep-alive", "", All),
    Case("lease keep-alive zz", "", All),
    Case("lease keep-alive 1 2", "", All),
    Case("lease list ignored", "", All),
    Case("lease list -w fields", "", All),
    Case("lease list -w json", "", All),
    Case("lease grant 60 -w protobuf", "", All),
    // Watches that end by themselves; the others are in streams.rs.
    Case("watch", "", All),
    Case("watch --prefix", "", All),
    Case("watch --", "", All),
    Case("watch a --", "", All),
    Case("watch -- echo x", "", All),
    Case("watch a b --prefix", "", All),
    Case("watch a --rev x", "", Code),
    Case("watch a --bogus", "", Code),
    Case("watch b a", "", All),
    Case("watch b a -w json", "", All),
    Case("watch b a -w fields", "", All),
    Case("watch b a -w protobuf", "", All),
    Case("watch a --rev 2", "", All),
    Case("watch a --rev 2 -w json", "", All),
    Case("watch a --rev 2 -w fields", "", All),
    Case("watch a --rev 2 -w protobuf", "", All),
    Case("watch a --rev=-1", "", All),
    Case("watch -i", "", All),
    Case("watch -i", "watch a", All),
    Case("watch -i", "\nfoo\nwatch\nprogress\nwatch a b --prefix\n", All),
    Case("watch -i", "watch a --bogus\n", All),
    Case("watch -i", "watch a --rev x\n", All),
    Case("watch -i", "watch a --\n", All),
    Case("watch -i", "watch --rev 4\n", All),
    // A member that does not exist; nothing listens on port 1.
    Case("--endpoints=127.0.0.1:1 --command-timeout=300ms get a", "", All),
    Case("--endpoints=127.0.0.1:1 --command-timeout=300ms put a b", "", All),
    Case("--endpoints=127.0.0.1:1 --command-timeout=300ms endpoint status -w json", "", All),
    Case("--endpoints=127.0.0.1:1 --command-timeout=300ms endpoint hashkv", "", All),
    Case("--endpoints=127.0.0.1:1 --command-timeout=300ms endpoint hashkv -w json", "", All),
    Case("--endpoints=127.0.0.1:1 --command-timeout=300ms endpoint hashkv -w table", "", All),
    Case("--endpoints=127.0.0.1:1 --command-timeout=300ms lease grant 5", "", All),
    Case("--endpoints=127.0.0.1:1 --command-timeout=300ms member list -w table", "", All),
    Case("--endpoints=127.0.0.1:1 --command-timeout=300ms endpoint health", "", All),
    Case("--endpoints=127.0.0.1:1 --command-timeout=300ms endpoint health -w json", "", All),
];

/// Runs all cases with the tools of this release and with kvctl, each on a fresh etcd with the same address and
/// therefore the same ids, and compares the outputs byte by byte. With `KVD_RECORD=1`, also records the answers of
/// etcd's tools.
#[allow(dead_code, reason = "only the peers have an etcd")]
pub(crate) fn compare(etcd: Etcd) -> Result<()> {
    let (server, closed, address) = (Program::etcd_of(etcd)?, Closed::hold()?, loopback_address());
    let tools = Tools { etcdctl: etcd.program("etcdctl")?, etcdutl: etcd.program("etcdutl")? };
    let mut theirs = answers(&server, &tools, address, &closed)?;
    let release = etcd.version().rsplit_once('.').map_or("", |(release, _)| release);
    if settings::is_recording() && RECORDED.contains(&release) {
        let mut answers = theirs.clone();
        make_portable(&mut answers, address);
        fs::write(recording_path(release), recording::write(cases().zip(&answers)))?;
    }
    let (_folder, links) = Tools::links()?;
    // kvctl's own output follows etcd 3.5. Under etcd's names, it follows 3.6.
    let tools = if release == "3.5" { Tools::kvctl() } else { links };
    let mut ours = answers(&server, &tools, address, &closed)?;
    let is_compared = |case: &Case| match release {
        "3.5" => {
            let newer = [names::CASES, names::FAILURES];
            !newer.concat().contains(case) && !recording::is_only_under_etcds_names(case)
        }
        "3.6" => true,
        release => !recording::differs(case, release),
    };
    let is_newer = !["3.5", "3.6"].contains(&release);
    for (case, answer) in cases().chain(cases()).zip(theirs.iter_mut().chain(&mut ours)) {
        // The status changes while a cluster starts.
        if is_newer || case.0.contains("endpoint status") {
            recording::portable(answer, case, address);
        }
    }
    let pairs = cases().zip(theirs.iter().zip(&ours));
    report(&format!("kvctl on etcd {release}"), pairs.filter(|(case, _)| is_compared(case)))
}

/// Compares kvctl under etcd's names on kvd with the recorded answers of etcd's tools on etcd.
#[allow(dead_code, reason = "the peers do not repeat it")]
pub(crate) fn compare_with_recordings() -> Result<()> {
    let (closed, address) = (Closed::hold()?, loopback_address());
    let (_folder, links) = Tools::links()?;
    let mut ours = answers(&Program::kvd()?, &links, address, &closed)?;
    make_portable(&mut ours, address);
    let mut results = Vec::new();
    for release in RECORDED {
        let recorded = recording::read(&recorded(release)?)?;
        let all = cases().map(|case| case.0).eq(recorded.iter().map(|(arguments, _)| arguments));
        ensure!(all, "the recording of etcd {release} has other cases. {RECORD}");
        let pairs = cases().zip(recorded.iter().map(|(_, answer)| answer).zip(&ours));
        let same = pairs.filter(|(case, _)| !recording::differs(case, release));
        results.push(report(&format!("kvctl on kvd, and etcd {release}"), same));
    }
    results.into_iter().collect()
}

fn make_portable(answers: &mut [Answer], address: Ipv4Addr) {
    cases().zip(answers).for_each(|(case, answer)| recording::portable(answer, case, address));
}

/// Prints the differences between pairs of answers, and fails if there are any.
fn report<'a>(
    title: &str,
    pairs: impl Iterator<Item = (&'static Case, (&'a Answer, &'a Answer))>,
) -> Result<()> {
    let (mut count, mut differences) = (0, 0);
    for (Case(arguments, input, compare), (theirs, ours)) in pairs {
        count += 1;
        let same_stdout = matches!(compare, Code | Errors) || ours.stdout == theirs.stdout;
        let same_errors = matches!(compare, Code | Stdout) || ours.errors == theirs.errors;
        if !(same_stdout && same_errors && ours.code == theirs.code) {
            differences += 1;
            eprintln!("--- {arguments} {input:?}\netcd  {theirs:?}\nkvctl {ours:?}");
        }
    }
    ensure!(differences == 0, "{title}: {differences} of {count} invocations differ");
    Ok(())
}

/// The programs that answer.
struct Tools {
    etcdctl: PathBuf,
    etcdutl: PathBuf,
}

impl Tools {
    /// kvctl under its own name.
    fn kvctl() -> Self {
        let kvctl = PathBuf::from(*KVCTL);
        Self { etcdctl: kvctl.clone(), etcdutl: kvctl }
    }

    /// kvctl under etcd's names.
    fn links() -> Result<(TempDir, Self)> {
        let folder = TempDir::new()?;
        let link = |name| link(folder.path(), name);
        let tools = Self { etcdctl: link("etcdctl")?, etcdutl: link("etcdutl")? };
        Ok((folder, tools))
    }
}

fn cases() -> impl Iterator<Item = &'static Case> {
    let (before, after) =
        CASES.split_at(CASES.iter().position(|case| case.0 == DELETES).unwrap_or(0));
    let lists = [
        before,
        names::CASES,
        names::FAILURES,
        names::FILES,
        after,
        operator::CASES,
        names::RIGHTS,
        LAST,
    ];
    lists.into_iter().flatten()
}

/// The masked output of an invocation.
#[derive(Clone, Debug)]
struct Answer {
    stdout: String,
    errors: Vec<String>,
    code: Option<i32>,
}

/// The servers and files that an invocation can reach.
struct Scene<'a> {
    endpoint: &'a str,
    closed: &'a Closed,
}

/// Runs every invocation with these tools, against a server without other clients.
fn answers(
    server: &Program,
    tools: &Tools,
    address: Ipv4Addr,
    closed: &Closed,
) -> Result<Vec<Answer>> {
    let member = Single::start(server, address, &[])?;
    let files = TempDir::new()?;
    let endpoint = &member.endpoint;
    let scene = Scene { endpoint, closed };
    let mut known = ["$LEASE", "$MEMBER", "$SELF"].map(|name| (name, String::new())).to_vec();
    let file = files.path().join("snapshot").to_string_lossy().into_owned();
    known.push(("$FILE", file.clone()));
    let mut answers = Vec::new();
    for Case(arguments, input, _) in cases() {
        let (tool, line) = match arguments.strip_prefix("etcdutl") {
            Some(line) => (&tools.etcdutl, line),
            None => (&tools.etcdctl, *arguments),
        };
        let mut answer = invoke(tool, &scene, line, input, &known)?;
        answer.stdout = without_blanks(&answer.stdout).replace(&file, "$FILE");
        let own = after(&answer.stdout, &format!("{endpoint}, "));
        let own = own.filter(|_| *arguments == "endpoint status");
        let found = [after(&answer.stdout, "lease "), after(&answer.stdout, "Member "), own];
        for ((_, value), found) in known.iter_mut().zip(found) {
            if let Some(found) = found {
                found.clone_into(value);
            }
        }
        mask(&mut answer);
        answers.push(answer);
    }
    Ok(answers)
}

fn invoke(
    tool: &Path,
    scene: &Scene<'_>,
    line: &str,
    input: &str,
    known: &[(&str, String)],
) -> Result<Answer> {
    let mut command = if line.contains("-timeout") { bare(tool) } else { patient(tool) };
    if !line.contains("--endpoints") && !tool.ends_with("etcdutl") {
        command.env("ETCDCTL_ENDPOINTS", scene.endpoint);
    }
    for word in line.split_whitespace() {
        let value = known.iter().find(|(name, _)| *name == word).map(|(_, value)| value.clone());
        command.arg(match word {
            "''" => String::new(),
            word => value.unwrap_or_else(|| scene.closed.real(word).replace('_', " ")),
        });
    }
    let output = running::output(&mut command, input.as_bytes())?;
    // Further cases could hang as long.
    ensure!(output.status.code().is_some(), "{line} was killed: {output:?}");
    let stderr = String::from_utf8_lossy(&output.stderr);
    let is_error = |line: &&str| {
        ["Error: ", "Failed to ", "Invalid command", "watch was canceled"]
            .iter()
            .any(|start| line.starts_with(start))
            || line.contains(" is unhealthy: ")
    };
    let errors = stderr.lines().filter(is_error).map(|line| scene.closed.named(line));
    let mut errors: Vec<String> = errors.collect();
    // etcdutl prints some errors twice.
    errors.dedup();
    if line.contains("protobuf") {
        let stdout = wire::text(&output.stdout);
        return Ok(Answer { stdout, errors, code: output.status.code() });
    }
    // Every byte counts, even if the output is not valid text.
    let stdout = output.stdout.utf8_chunks().fold(String::new(), |text, chunk| {
        let invalid: String = chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")).collect();
        text + chunk.valid() + &invalid
    });
    let stdout = scene.closed.named(&stdout);
    Ok(Answer { stdout, errors, code: output.status.code() })
}
