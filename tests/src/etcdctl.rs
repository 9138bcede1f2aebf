//! Runs the same etcdctl commands against two clusters and compares exit codes and outputs.

mod mask;

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::str;

use anyhow::{Context as _, bail};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::programs::{self, Etcd};
use kvd_kit::wait;
use tempfile::TempDir;

use self::mask::Mask;
use crate::pki::{CLIENT, Encrypted, Pki};

/// The commands, in order; later ones depend on earlier ones. `|` separates standard input, `@0` and `@all` stand for
/// endpoints of the cluster, `@added` for the member that was added last, `@follower` for a follower.
pub const COMMANDS: &[&str] = &[
    // Reads without results.
    "get a",
    "get a -w json",
    "get a -w fields",
    "get a -w table",
    // Writes and their answers.
    "put a 1",
    "put a 2 --prev-kv",
    "put b 3 -w json",
    "put b 4 -w json --prev-kv",
    "put c 5 -w fields",
    "put c 6 -w fields --prev-kv",
    "put d |from standard input",
    "put e --ignore-value",
    "put a --ignore-value",
    "put a 2 --ignore-lease",
    "put a 2 --lease=1234",
    "put a",
    "put",
    // Reads with every option.
    "get a z",
    "get a z -w json",
    "get a z -w fields",
    "get a z --keys-only",
    "get a z --print-value-only",
    "get a z --count-only -w fields",
    "get a z --count-only",
    "get a z --limit=2 -w json",
    "get a z --sort-by=VALUE --order=DESCEND",
    "get a z --sort-by=MODIFY --limit=1",
    "get a z --sort-by=NOTHING",
    "get --prefix a",
    "get --prefix \"\"",
    "get --from-key c",
    "get a --rev=2",
    "get a --rev=100",
    "get a --rev=100 -w json",
    "get a --consistency=s",
    "get a z --hex",
    "get",
    // Transactions, in etcdctl's grammar.
    "txn |value(\"a\") = \"2\"\n\nput f 1\nget f\n\nget a\n\n",
    "txn -w json |mod(\"a\") > \"100\"\n\nput f 1\n\nget a\nget b\n\n",
    "txn -w fields |version(\"f\") = \"1\"\n\ndel f\n\nget f\n\n",
    "txn |\n\nput a 1\nput a 2\n\n\n",
    "txn |\n\nput g 1 --prev-kv\ndel b --prev-kv\n\n\n",
    "txn |what is this\n\n\n\n",
    // Deleting.
    "del c",
    "del c",
    "del d --prev-kv",
    "del a -w json --prev-kv",
    "del nothing -w fields",
    "del --prefix g -w json",
    "del",
    // Compacting.
    "put h 1",
    "compaction 5",
    "compaction 5",
    "compaction 1000",
    "compaction 6 --physical",
    "compaction x",
    "get a --rev=2",
    // A watch on compacted history: the only watch that ends by itself.
    "watch a --rev=2",
    "watch --prefix a --rev=3 --prev-kv",
    "watch a --rev=2 -w json",
    // Leases that do not exist.
    "lease list",
    "lease list -w json",
    "lease timetolive 1234",
    "lease timetolive 1234 --keys -w json",
    "lease keep-alive 1234 --once",
    "lease keep-alive 1234",
    "lease revoke 1234",
    // The whole cluster. Before hashes are compared, every member must have applied everything.
    "get h --endpoints=@0",
    "get h --endpoints=@1",
    "get h --endpoints=@2",
    "endpoint hashkv --endpoints=@all",
    "endpoint hashkv --endpoints=@all -w json",
    "endpoint hashkv --endpoints=@all -w table",
    "endpoint hashkv --endpoints=@all -w fields",
    "endpoint hashkv --endpoints=@all --rev=9",
    "endpoint hashkv --endpoints=@all --rev=2",
    "endpoint status --endpoints=@all",
    "endpoint status --endpoints=@all -w json",
    "endpoint status --endpoints=@all -w table",
    "endpoint status --endpoints=@all -w fields",
    "endpoint status --cluster",
    "endpoint health --endpoints=@all",
    "endpoint health --endpoints=@all -w json",
    "endpoint health --cluster",
    "member list",
    "member list -w json",
    "member list -w table",
    "member list -w fields",
    "alarm list",
    // Commands of operators.
    "member add x --learner --peer-urls=http://127.0.0.1:9",
    "member add y --learner --peer-urls=http://127.0.0.1:9,http://127.0.0.1:6",
    "member add y --learner --peer-urls=http://127.0.0.1:8",
    "member promote @added",
    "member update @added --peer-urls=http://127.0.0.1:7",
    "member remove @added",
    "member remove @added",
    "member promote @added",
    "alarm disarm",
    "defrag --endpoints=@all",
    "move-leader @follower --endpoints=@all",
    "move-leader 1234 --endpoints=@all",
    "nonsense",
];

/// Runs the commands with the etcdctl of a release against a real etcd and against `program`, and compares the results.
/// If `encrypted`, all clients and members have certificates.
pub fn compare(
    release: Etcd,
    program: &Program,
    encrypted: bool,
    commands: &[&str],
) -> anyhow::Result<()> {
    let tool = release.program("etcdctl")?;
    let start = |program| Session::start(&tool, program, encrypted);
    differences(start(&Program::etcd()?)?, start(program)?, commands)
}

fn differences(
    mut expected: Session<'_>,
    mut found: Session<'_>,
    commands: &[&str],
) -> anyhow::Result<()> {
    let mut report = String::new();
    for command in commands {
        let (expected, found) = (expected.run(command)?, found.run(command)?);
        if expected != found {
            writeln!(report, "\netcdctl {command}\n expected:\n{expected} found:\n{found}")?;
        }
    }
    if report.is_empty() {
        Ok(())
    } else {
        bail!("{} prints differently:{report}", found.tool.display())
    }
}

/// etcd's error while the members have been connected for less than five seconds.
const YOUNG: &str = "etcdserver: unhealthy cluster";

/// One tool and one cluster.
struct Session<'a> {
    tool: &'a Path,
    cluster: Cluster,
    pki: Option<Pki>,
    /// Contains the data of encrypted members.
    _folder: Option<TempDir>,
    endpoints: Vec<String>,
    mask: Mask,
    added: String,
}

impl<'a> Session<'a> {
    fn start(tool: &'a Path, program: &Program, encrypted: bool) -> anyhow::Result<Self> {
        let (cluster, pki, folder) = if encrypted {
            let Encrypted { cluster, pki, folder, .. } = Encrypted::start(program, 3, &[])?;
            (cluster, Some(pki), Some(folder))
        } else {
            (Cluster::start_in_memory(program, 3, &[])?, None, None)
        };
        let (endpoints, mask, added) = (cluster.endpoints(), Mask::default(), String::new());
        let mut session = Self { tool, cluster, pki, _folder: folder, endpoints, mask, added };
        let members = session.output(&["member", "list", "-w", "json"], "")?;
        session.mask = Mask::of(&members.stdout, &session.cluster)?;
        Ok(session)
    }

    /// The exit code and the masked output.
    fn run(&mut self, command: &str) -> anyhow::Result<String> {
        let (line, input) = command.split_once('|').unwrap_or((command, ""));
        let line = line.replace("@added", &self.added);
        let line = match line.contains("@follower") {
            true => line.replace("@follower", &self.follower()?),
            false => line,
        };
        let endpoints = &self.endpoints;
        let line = line.replace("@all", &endpoints.join(","));
        let line = (0..3).fold(line, |line, at| line.replace(&format!("@{at}"), &endpoints[at]));
        let words: Vec<&str> =
            line.split_whitespace().map(|word| if word == "\"\"" { "" } else { word }).collect();
        let mut output = wait::some("the members have been connected for long enough", || {
            Ok(Some(self.output(&words, input)?).filter(|output| !output.stderr.contains(YOUNG)))
        })?;
        if let Some(added) = output.stdout.strip_prefix("Member ")
            && let Some((id, _)) = added.split_once(" added to cluster")
        {
            self.added = id.to_owned();
            self.mask.hide(id, "<added>");
            // The other lines list all members, in the order of their ids.
            output.stdout = output.stdout.lines().next().unwrap_or_default().to_owned();
        }
        let mut text = format!("  exit {}\n", output.code);
        let spoken = output.stderr.lines().filter(|line| !line.starts_with('{'));
        for printed in output.stdout.lines().chain(spoken) {
            writeln!(text, "  {}", self.mask.line(command, printed))?;
        }
        Ok(text)
    }

    /// The id of a follower.
    fn follower(&self) -> anyhow::Result<String> {
        let endpoints = format!("--endpoints={}", self.endpoints.join(","));
        let output = self.output(&["endpoint", "status", "-w", "json", &endpoints], "")?;
        let members: serde_json::Value = serde_json::from_str(&output.stdout)?;
        let members = members.as_array().into_iter().flatten().map(|member| &member["Status"]);
        let mut followers = members.filter(|it| it["leader"] != it["header"]["member_id"]);
        let id = followers.next().and_then(|follower| follower["header"]["member_id"].as_u64());
        Ok(format!("{:x}", id.context("one of three does not lead")?))
    }

    fn output(&self, words: &[&str], input: &str) -> anyhow::Result<Output> {
        let mut child = programs::command(self.tool)
            .args(words)
            .env("ETCDCTL_API", "3")
            // On a busy machine, a password may take longer than by default, when a login belongs to the dialling.
            .env("ETCDCTL_COMMAND_TIMEOUT", "60s")
            .env("ETCDCTL_DIAL_TIMEOUT", "30s")
            .envs(endpoints_unless_given(words, &self.endpoints))
            .envs(self.pki.iter().flat_map(certificates))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        let mut stdin = child.stdin.take().context("its stdin is a pipe")?;
        // A command that does not read its input may have ended before it is written.
        let _ = stdin.write_all(input.as_bytes());
        drop(stdin);
        let output = child.wait_with_output()?;
        Ok(Output {
            code: output.status.code().context("etcdctl was killed")?,
            stdout: str::from_utf8(&output.stdout)?.to_owned(),
            stderr: str::from_utf8(&output.stderr)?.to_owned(),
        })
    }
}

/// The variables with a client's certificate.
fn certificates(pki: &Pki) -> [(&'static str, PathBuf); 3] {
    let file = |end: &str| pki.file(&format!("{CLIENT}.{end}"));
    [
        ("ETCDCTL_CACERT", pki.file("ca.crt")),
        ("ETCDCTL_CERT", file("crt")),
        ("ETCDCTL_KEY", file("key")),
    ]
}

struct Output {
    code: i32,
    stdout: String,
    stderr: String,
}

/// Passes the first member in the environment, because etcdctl refuses the flag and the variable together.
fn endpoints_unless_given(words: &[&str], endpoints: &[String]) -> Option<(&'static str, String)> {
    let given = words.iter().any(|word| word.starts_with("--endpoints"));
    (!given).then(|| ("ETCDCTL_ENDPOINTS", endpoints[0].clone()))
}
