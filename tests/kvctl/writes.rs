//! Slips lose no data: kvctl asks before it deletes several keys, a dry run writes nothing, and guarded writes fail if
//! the key is not as expected.

use std::ffi::OsStr;
use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use anyhow::{Context, Result, ensure};
use kvd_kit::cluster::Cluster;
use kvd_kit::running;
use tempfile::TempDir;

use crate::kvctl::support::{KVCTL, endpoint, patient, start};

/// A store with keys, and kvctl to use it.
struct Scene {
    cluster: Cluster,
    folder: TempDir,
}

/// The output of a command, and its exit code.
#[derive(Debug)]
struct Told {
    stdout: String,
    stderr: String,
    code: Option<i32>,
}

impl Scene {
    /// The keys are `/a/1` to `/a/7`, each with the value `old`.
    fn new() -> Result<Self> {
        let scene = Self { cluster: start(1)?, folder: TempDir::new()? };
        for at in 1..=7 {
            scene.works(&["put", &format!("/a/{at}"), "old"])?;
        }
        Ok(scene)
    }

    /// A command with the contexts of this scene.
    fn command(&self, program: &OsStr) -> Command {
        let mut command = patient(program);
        // `kvctl edit` prefers it to `EDITOR`.
        command.env_remove("VISUAL");
        command.env("XDG_CONFIG_HOME", self.folder.path()).env("TMPDIR", self.folder.path());
        command.env("KVCTL_ENDPOINTS", endpoint(&self.cluster));
        command
    }

    fn kvctl(&self, arguments: &[&str]) -> Result<Told> {
        self.kvctl_with(arguments, b"", &[])
    }

    fn kvctl_with(&self, arguments: &[&str], input: &[u8], env: &[(&str, &str)]) -> Result<Told> {
        let mut command = self.command(KVCTL.as_ref());
        command.args(arguments).envs(env.iter().copied());
        run(command, input)
    }

    /// Runs kvctl, which must succeed. Returns its output.
    fn works(&self, arguments: &[&str]) -> Result<String> {
        let told = self.kvctl(arguments)?;
        ensure!(told.code == Some(0), "{arguments:?}: {told:?}");
        Ok(told.stdout)
    }

    /// Runs kvctl at a terminal, where these lines are typed.
    fn at_terminal(&self, line: &str, typed: &str) -> Result<Told> {
        let mut command = self.command("script".as_ref());
        let line = format!("{} {line}", *KVCTL);
        command.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
        run(command, typed.as_bytes())
    }

    fn value(&self, key: &str) -> Result<String> {
        self.works(&["get", key, "--print-value-only"])
    }

    /// The whole store and its revision.
    fn state(&self) -> Result<String> {
        let mut state = self.works(&["get", "", "--prefix", "-w", "json"])?;
        for more in
            [&["lease", "list"][..], &["member", "list"], &["user", "list"], &["role", "list"]]
        {
            state.push_str(&self.works(more)?);
        }
        Ok(state)
    }
}

fn run(mut command: Command, input: &[u8]) -> Result<Told> {
    let Output { status, stdout, stderr } = running::output(&mut command, input)?;
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    Ok(Told { stdout: text(stdout), stderr: text(stderr), code: status.code() })
}

#[test]
fn several_keys_are_deleted_only_after_a_yes() -> Result<()> {
    let scene = Scene::new()?;
    let refused = scene.at_terminal("del --prefix /a/", "n\n")?;
    for part in ["7 keys with the prefix /a/", "/a/1", "/a/5", "and 2 more", "[y/N]"] {
        ensure!(refused.stdout.contains(part), "{part}: {refused:?}");
    }
    assert!(!refused.stdout.contains("/a/6"), "{refused:?}");
    assert_eq!((refused.code, scene.value("/a/7")?.as_str()), (Some(1), "old\n"));
    let all = scene.at_terminal("del --prefix ''", "\n")?;
    ensure!(all.stdout.contains("THE WHOLE KEY SPACE") && all.code == Some(1), "{all:?}");

    let revision = revision(&scene)?;
    let done = scene.at_terminal("del /a/6 /a/8", "yes\n")?;
    let way_back = format!("kvctl undelete /a/ --at {revision}");
    ensure!(done.code == Some(0) && done.stdout.contains(&way_back), "{done:?}");
    let one = scene.at_terminal("del /a/5", "")?;
    ensure!(one.code == Some(0) && !one.stdout.contains("[y/N]"), "{one:?}");
    let sure = scene.at_terminal("del --prefix /a/ --yes", "")?;
    ensure!(sure.code == Some(0) && !sure.stdout.contains("[y/N]"), "{sure:?}");
    assert_eq!(scene.works(&["get", "/a/", "--prefix"])?, "");
    Ok(())
}

#[test]
fn scripts_are_not_asked() -> Result<()> {
    let scene = Scene::new()?;
    let told = scene.kvctl(&["del", "--prefix", ""])?;
    assert_eq!((told.stdout.as_str(), told.stderr.as_str(), told.code), ("7\n", "", Some(0)));
    Ok(())
}

fn revision(scene: &Scene) -> Result<i64> {
    let fields = scene.works(&["get", "/a/1", "-w", "fields"])?;
    let line = fields.lines().find_map(|line| line.strip_prefix("\"Revision\" : "));
    Ok(line.context("a response has a revision")?.parse()?)
}

#[test]
fn a_dry_run_writes_nothing() -> Result<()> {
    let scene = Scene::new()?;
    let granted = scene.works(&["lease", "grant", "1000"])?;
    let lease = granted.split(' ').nth(1).context("a grant names its lease")?;
    scene.works(&["put", "/l", "x", "--lease", lease])?;
    scene.works(&["user", "add", "bob:pw"])?;
    scene.works(&["role", "add", "reader"])?;
    let members = scene.works(&["member", "list"])?;
    let member = members.split(',').next().context("a member")?;
    let txn = scene.folder.path().join("txn");
    fs::write(&txn, "value(\"/a/1\") = \"old\"\n\nput /a/1 new\ndel /a/2\n\nput /a/1 never\n\n")?;
    let txn = txn.to_str().context("a path")?;
    let before = scene.state()?;
    let cases: &[(&[&str], &str)] = &[
        (&["put", "/a/1", "new"], "change /a/1 from \"old\""),
        (&["put", "/new", "new"], "create /new with the value \"new\""),
        (&["cas", "/a/1", "old", "new"], "change /a/1 from \"old\" to \"new\""),
        (&["del", "--prefix", "/a/"], "delete 7 keys with the prefix /a/"),
        (&["txn", "--file", txn], "because all conditions hold:\n- change /a/1"),
        (&["lease", "revoke", lease], "delete its keys (1)\n  /l"),
        (&["lease", "grant", "5"], "grant a lease of 5 s"),
        (&["compaction", "3"], "discard the history before revision 3"),
        (&["member", "add", "b", "--peer-urls=http://127.0.0.1:1"], "then 2 members vote"),
        (&["member", "remove", member], "then no member is left"),
        (&["member", "update", member, "--peer-urls=http://127.0.0.1:1"], "change the peer URLs"),
        (&["move-leader", member], "transfer leadership from"),
        (&["user", "add", "eve"], "add the user eve"),
        (&["user", "delete", "bob"], "delete the user bob with the roles: none"),
        (&["user", "passwd", "bob"], "change the password"),
        (&["user", "grant-role", "bob", "reader"], "give the role reader to the user bob"),
        (&["role", "add", "writer"], "add the role writer"),
        (&["role", "delete", "reader"], "delete the role reader"),
        (&["role", "grant-permission", "reader", "read", "/a/", "--prefix"], "to read the range"),
        (&["alarm", "disarm"], "there is no alarm"),
        (&["defrag"], "are unused"),
        (&["auth", "disable"], "off already"),
    ];
    for (arguments, expected) in cases {
        let told = scene.works(&[arguments, &["--dry-run"][..]].concat())?;
        ensure!(
            told.starts_with("This would ") && told.contains(expected),
            "{arguments:?}: {told}"
        );
    }
    assert_eq!(scene.state()?, before);
    for refused in
        [&["get", "/a/1"][..], &["auth", "status"], &["lock", "a", "true"], &["context", "list"]]
    {
        let told = scene.kvctl(&[refused, &["--dry-run"]].concat())?;
        ensure!(told.code == Some(128) && told.stderr.contains("no --dry-run"), "{told:?}");
    }
    let wrong = scene.kvctl(&["member", "remove", "1", "--dry-run"])?;
    ensure!(wrong.stderr == "Error: etcdserver: member not found\n", "{wrong:?}");
    Ok(())
}

#[test]
fn a_guarded_put_keeps_what_another_client_wrote() -> Result<()> {
    let scene = Scene::new()?;
    let refused = scene.kvctl(&["put", "/a/1", "new", "--if-absent"])?;
    ensure!(refused.code == Some(1) && refused.stderr.contains("exists already"), "{refused:?}");
    assert_eq!(scene.works(&["put", "/b", "new", "--if-absent"])?, "OK\n");
    let refused = scene.kvctl(&["cas", "/a/1", "other", "new"])?;
    ensure!(
        refused.code == Some(1) && refused.stderr.contains("\"old\" and not \"other\""),
        "{refused:?}"
    );
    assert_eq!(scene.value("/a/1")?, "old\n");
    assert_eq!(scene.works(&["cas", "/a/1", "old", "new"])?, "OK\n");
    assert_eq!(scene.value("/a/1")?, "new\n");
    Ok(())
}

#[test]
fn a_file_is_written_byte_for_byte() -> Result<()> {
    let scene = Scene::new()?;
    let bytes: Vec<u8> = (0..=u8::MAX).chain(*b"\n\n").collect();
    let file = scene.folder.path().join("bytes");
    fs::write(&file, &bytes)?;
    scene.works(&["put", "/b", "--from-file", file.to_str().context("a path")?])?;
    let told = scene.kvctl_with(&["put", "/c", "--from-file", "-"], &bytes, &[])?;
    ensure!(told.code == Some(0), "{told:?}");
    for key in ["/b", "/c"] {
        let mut command = scene.command(KVCTL.as_ref());
        let read = command.args(["get", key, "--print-value-only"]).output()?.stdout;
        ensure!(read == [&bytes[..], b"\n"].concat(), "{key}: {read:?}");
    }
    let told = scene.kvctl(&["put", "/b", "value", "--from-file", "x"])?;
    ensure!(told.code == Some(128), "{told:?}");
    Ok(())
}

#[test]
fn an_edited_text_is_never_lost() -> Result<()> {
    let scene = Scene::new()?;
    let edit = |editor: &str| scene.kvctl_with(&["edit", "/a/1"], b"", &[("EDITOR", editor)]);
    let done = edit("sed -i s/old/new/")?;
    ensure!(done.stdout == "OK\n" && scene.value("/a/1")? == "new\n", "{done:?}");
    let before = revision(&scene)?;
    let same = edit("true")?;
    ensure!(same.code == Some(0) && revision(&scene)? == before, "{same:?}");

    let meanwhile = format!("{} put /a/1 other; sed -i s/new/mine/", *KVCTL);
    let conflict = edit(&meanwhile)?;
    let named = conflict.stderr.trim_end().split("your text is in ").nth(1);
    let file = Path::new(named.with_context(|| format!("{conflict:?}"))?);
    assert_eq!((conflict.code, fs::read_to_string(file)?.as_str()), (Some(1), "mine"));
    assert_eq!(scene.value("/a/1")?, "other\n");

    let failed = edit("sed -i s/other/mine/ \"$1\"; false")?;
    ensure!(failed.code == Some(1) && failed.stderr.contains("your text is in"), "{failed:?}");
    assert_eq!(scene.value("/a/1")?, "other\n");
    Ok(())
}

#[test]
fn a_context_names_the_cluster() -> Result<()> {
    let scene = Scene::new()?;
    let endpoint = &endpoint(&scene.cluster);
    scene.works(&["context", "add", "a", "--endpoints", endpoint, "--user", "root:secret"])?;
    let file = fs::read_to_string(scene.folder.path().join("kvctl/config.yaml"))?;
    ensure!(file.contains(endpoint) && !file.contains("secret"), "{file}");
    scene.works(&["context", "import", "env", "--name", "b"])?;
    scene.works(&["context", "use", "b"])?;
    let without_variable = |arguments: &[&str]| {
        let mut command = scene.command(KVCTL.as_ref());
        command.env_remove("KVCTL_ENDPOINTS").args(arguments);
        run(command, b"")
    };
    assert_eq!(without_variable(&["get", "/a/1", "--print-value-only"])?.stdout, "old\n");
    assert_eq!(scene.works(&["context", "list"])?, format!("  a  {endpoint}\n* b  {endpoint}\n"));
    let unknown = without_variable(&["--context", "c", "get", "/a/1"])?;
    ensure!(unknown.code == Some(1) && unknown.stderr.contains("only: a, b"), "{unknown:?}");
    let again = scene.kvctl(&["context", "add", "a", "--endpoints", "127.0.0.1:1"])?;
    ensure!(again.code == Some(1), "{again:?}");
    scene.works(&["context", "remove", "b"])?;
    assert_eq!(scene.works(&["context", "list"])?, format!("  a  {endpoint}\n"));
    Ok(())
}
