//! Scripts that were written for etcdctl and etcdutl work with kvctl under these names, on kvd.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use kvd_kit::cluster::{Cluster, Place, Program, memory_folder};
use kvd_kit::running;
use tempfile::TempDir;

use crate::kvctl::support::{KVCTL, bare, connect, endpoint, link, patient, start, works};

/// A member with the key `a`, and a working directory with etcd's tools.
struct Shell {
    cluster: Cluster,
    folder: TempDir,
}

impl Shell {
    fn new() -> Result<Self> {
        Self::at(start(1)?, memory_folder()?)
    }

    fn at(cluster: Cluster, folder: TempDir) -> Result<Self> {
        for name in ["etcdctl", "etcdutl", "kvctl"] {
            link(folder.path(), name)?;
        }
        let shell = Self { cluster, folder };
        shell.works("etcdctl put a 1")?;
        Ok(shell)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// The words of a line are separated by single blanks, so two blanks enclose an empty word.
    fn command(&self, line: &str) -> Command {
        let mut words = line.split(' ');
        let mut command = patient(self.path(words.next().unwrap_or_default()));
        command.args(words).current_dir(self.folder.path());
        command.env("ETCDCTL_ENDPOINTS", endpoint(&self.cluster));
        command
    }

    fn works(&self, line: &str) -> Result<String> {
        works(&mut self.command(line))
    }

    /// The errors of a line that must fail.
    fn fails(&self, line: &str) -> Result<String> {
        let output = running::output(&mut self.command(line), b"")?;
        ensure!(!output.status.success(), "{line}: {output:?}");
        Ok(String::from_utf8(output.stderr)?)
    }
}

#[test]
fn flags_stand_anywhere_and_the_last_one_counts() -> Result<()> {
    let shell = Shell::new()?;
    shell.works("etcdctl snapshot save backup.db")?;
    for tool in ["etcdutl", "etcdctl", "kvctl"] {
        let line =
            "--data-dir wrong snapshot --initial-memory-map-size=104857600 restore backup.db";
        shell.works(&format!("{tool} {line} --data-dir {tool}.new"))?;
        assert!(shell.path(&format!("{tool}.new/member")).is_dir(), "{tool}");
    }
    assert!(!shell.path("wrong").exists());
    shell.works("etcdutl --data-dir=wrong snapshot restore backup.db --data-dir=")?;
    assert!(shell.path("default.etcd/member").is_dir());
    let read = shell.works("kvctl -w json --prefix get a --hex=1 -w simple --hex=f")?;
    assert_eq!(read, "a\n1\n");
    Ok(())
}

#[test]
fn a_restore_skips_any_number_of_revisions_that_leaves_room() -> Result<()> {
    let shell = Shell::new()?;
    shell.works("etcdctl snapshot save backup.db")?;
    let restore = "etcdutl snapshot restore backup.db --mark-compacted --bump-revision";
    let refused = shell.fails(&format!("{restore} {}", u64::MAX))?;
    ensure!(refused.contains("--bump-revision would raise the revision above"), "{refused}");
    let restored = shell.works(&format!("{restore} 10_000_000_000"))?;
    ensure!(restored.contains("at revision 10000000002 "), "{restored}");
    Ok(())
}

#[test]
fn commands_for_files_read_no_settings_for_the_connection() -> Result<()> {
    let shell = Shell::new()?;
    shell.works("etcdctl snapshot save backup.db")?;
    for tool in ["etcdutl", "kvctl"] {
        for line in [
            "snapshot status backup.db".to_owned(),
            "hashkv backup.db".to_owned(),
            format!("snapshot restore backup.db --data-dir {tool}.new"),
            format!("defrag --data-dir {tool}.new"),
            format!("migrate --data-dir {tool}.new --target-version 3.5"),
            "version".to_owned(),
        ] {
            let mut command = shell.command(&format!("{tool} {line}"));
            command.env("ETCDCTL_USER", "root").env("ETCDCTL_CERT", "no key");
            command.env("KVCTL_CONTEXT", "missing").env("ETCDCTL_DIAL_TIMEOUT", "soon");
            let printed = works(&mut command)?;
            ensure!(!printed.contains("Password"), "{tool} {line}: {printed}");
        }
        let mut status = shell.command(&format!("{tool} snapshot status backup.db"));
        let printed = works(status.env("ETCDCTL_WRITE_OUT", "json"))?;
        assert_eq!(printed.starts_with('{'), tool == "kvctl", "{tool}: {printed}");
    }
    Ok(())
}

#[test]
fn etcdctl_ignores_empty_and_invalid_variables() -> Result<()> {
    let shell = Shell::new()?;
    let mut get = shell.command("etcdctl get a");
    get.env("ETCDCTL_WRITE_OUT", "").env("ETCDCTL_KEEPALIVE_TIME", "5").env("ETCDCTL_OUTPUT", "x");
    assert_eq!(works(&mut get)?, "a\n1\n");
    let status = works(shell.command("etcdctl endpoint status").env("ETCDCTL_CLUSTER", "1"))?;
    ensure!(status.starts_with("http://"), "not the member's own URL: {status}");
    Ok(())
}

#[test]
fn endpoints_have_etcdctls_spellings() -> Result<()> {
    let folder = memory_folder()?;
    let place = Place::new(folder.path().to_owned());
    let socket = folder.path().join("socket").display().to_string();
    let listen = format!("--listen-client-urls={},unix://{socket}", place.client_url());
    let shell = Shell::at(Cluster::start_at(&Program::kvd()?, vec![place], &[listen])?, folder)?;
    let at = endpoint(&shell.cluster);
    for endpoints in [
        format!("HTTP://{at}/v3?a#b"),
        format!("http://name:secret@{at}"),
        format!(",\"{at}\","),
        format!("no-port,{at}"),
        format!("unix:{socket}"),
        "unix:socket".to_owned(),
        "unix://socket".to_owned(),
    ] {
        assert_eq!(shell.works(&format!("etcdctl --endpoints {endpoints} get a"))?, "a\n1\n");
    }
    let health = shell.fails(&format!("etcdctl --endpoints no-port,{at} endpoint health"))?;
    ensure!(health.contains("no-port is unhealthy"), "{health}");
    let refused = shell.fails(&format!("kvctl --endpoints no-port,{at} get a"))?;
    ensure!(refused.contains("\"no-port\": not a host and port"), "{refused}");
    Ok(())
}

#[test]
fn the_limits_on_messages_hold() -> Result<()> {
    let shell = Shell::new()?;
    let put = format!("etcdctl put a {} --prev-kv", "x".repeat(1000));
    let refused = shell.fails(&format!("{put} --max-request-bytes=999"))?;
    ensure!(
        refused.ends_with("trying to send message larger than max (1008 vs. 999)\n"),
        "{refused}"
    );
    assert_eq!(shell.works("etcdctl get a --max-recv-bytes=999")?, "a\n1\n");
    shell.works(&put)?;
    let refused = shell.fails("etcdctl get a --max-recv-bytes=999")?;
    ensure!(
        refused.contains("ResourceExhausted desc = grpc: received message larger"),
        "{refused}"
    );
    // The member has applied this write, so the error must not say that nothing happened.
    let unknown = shell.fails("etcdctl put a 2 --prev-kv --max-recv-bytes=999")?;
    ensure!(unknown.contains("may or may not") && unknown.contains(" vs. 999)"), "{unknown}");
    assert_eq!(shell.works("etcdctl get a")?, "a\n2\n");
    Ok(())
}

#[test]
fn debugging_shows_settings_and_attempts_but_no_password() -> Result<()> {
    let shell = Shell::new()?;
    let output =
        running::output(&mut shell.command("etcdctl --debug put a 2 --user u:hidden"), b"")?;
    let (log, at) = (String::from_utf8(output.stderr)?, endpoint(&shell.cluster));
    assert_eq!(output.stdout, b"OK\n", "{log}");
    ensure!(log.contains(&format!("ETCDCTL_ENDPOINTS=[{at}]\n")), "{log}");
    ensure!(log.contains("an attempt succeeded") && !log.contains("hidden"), "{log}");
    Ok(())
}

#[test]
fn a_completion_may_have_no_descriptions() -> Result<()> {
    let script = |flag| works(bare(*KVCTL).args(["completion", "fish", flag]));
    let description = "Read a key or a range of keys";
    assert!(script("--no-descriptions=false")?.contains(description));
    assert!(!script("--no-descriptions")?.contains(description));
    Ok(())
}

#[test]
fn revoking_all_keys_prints_only_text() -> Result<()> {
    let shell = Shell::new()?;
    shell.works("etcdctl role add all")?;
    shell.works("etcdctl role grant-permission all readwrite  --from-key")?;
    let printed = shell.works("etcdctl role revoke-permission all  --from-key")?;
    assert_eq!(printed, "Permission of range [, <open ended> is revoked from role all\n");
    Ok(())
}

#[test]
fn a_snapshot_names_the_storage_version_of_its_member() -> Result<()> {
    let shell = Shell::new()?;
    shell.works("etcdctl snapshot save backup.db")?;
    let json = |line| Ok::<serde_json::Value, anyhow::Error>(shell.works(line)?.parse()?);
    let (member, file) =
        (json("etcdctl endpoint status -w json")?, json("etcdutl s s backup.db -w json")?);
    assert_eq!(file["version"], "3.6.0");
    assert_eq!(file["version"], member[0]["Status"]["storageVersion"]);
    Ok(())
}

/// The values together are too large for one piece; the keys alone are not.
#[tokio::test]
async fn a_streamed_range_is_sorted_like_any_other() -> Result<()> {
    let shell = Shell::new()?;
    let client = connect(&shell.cluster).await?;
    for number in 0..40 {
        let value = format!("{:02}{}", number * 7 % 40, "x".repeat(40_000));
        client.put(format!("k{:02}", number * 11 % 40), value).await?;
    }
    for flags in [
        "--sort-by=VALUE",
        "--sort-by=VALUE --limit=15 --keys-only",
        "--sort-by=MODIFY --order=DESCEND --limit=35",
        "--order=DESCEND --keys-only --rev=20",
        "--order=DESCEND --rev=1",
    ] {
        let line = format!("etcdctl get --prefix k -w protobuf {flags}");
        let printed = |line: &str| running::output(&mut shell.command(line), b"");
        let (whole, streamed) = (printed(&line)?, printed(&format!("{line} --stream"))?);
        ensure!(whole.status.success() && whole == streamed, "{flags}: {:?}", streamed.stderr);
    }
    Ok(())
}
