//! A member that ends with an error says why in its last line, at the level `fatal`.

use std::fs;
use std::net::TcpListener;
use std::os::unix::process::CommandExt as _;

use anyhow::{Context as _, ensure};
use kvd_kit::{programs, running};
use kvd_tests::fault::refusal::{Refusal, fatal_message};

fn ensure_ends_with(log: &str, text: &str) -> anyhow::Result<()> {
    let message = log.lines().last().and_then(fatal_message);
    ensure!(message.is_some_and(|it| it.contains(text)), "no fatal {text:?} at the end:\n{log}");
    ensure!(log.lines().filter_map(fatal_message).count() == 1, "{log}");
    Ok(())
}

#[test]
fn every_stage_of_a_start_ends_with_a_fatal_line() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let path = |name: &str| folder.path().join(name).display().to_string();
    fs::write(path("file"), "")?;
    let holder = TcpListener::bind("127.0.0.1:0")?;
    let taken = format!("--listen-peer-urls=http://{}", holder.local_addr()?);
    let free = ["listen-client", "advertise-client", "listen-peer"]
        .map(|urls| format!("--{urls}-urls=http://127.0.0.1:0"));
    let free = [&free[..], &[format!("--data-dir={}", path("data"))]].concat();
    for (flags, code, text) in [
        (vec!["--no-such-flag".to_owned()], 2, "no-such-flag"),
        (vec!["--log-level=loud".to_owned()], 1, "loud"),
        (vec![format!("--config-file={}", path("absent"))], 1, "absent"),
        (vec![format!("--log-outputs={}", path("absent/log"))], 1, "cannot write the log file"),
        (vec![format!("--data-dir={}", path("file"))], 1, "data directory"),
        (vec![taken.clone(), "--log-level=fatal".to_owned()], 1, "in use"),
        (vec![taken, format!("--log-outputs={}", path("log"))], 1, "in use"),
    ] {
        let ended = Refusal::of(&programs::kvd()?, &[&free[..], &flags].concat(), None)?;
        ensure!(ended.code == Some(code), "{flags:?}: {ended:?}");
        ensure_ends_with(&ended.stderr, text).with_context(|| format!("{flags:?}"))?;
    }
    ensure_ends_with(&fs::read_to_string(path("log"))?, "in use")
}

/// A container that kept its data in the default directory of an earlier image must not start empty.
#[test]
fn the_data_of_an_earlier_image_is_not_left_behind() -> anyhow::Result<()> {
    let root = tempfile::tempdir()?;
    let here = root.path().join("var/lib/etcd");
    fs::create_dir_all(&here)?;
    fs::create_dir_all(root.path().join("var/lib/kvd/default.kvd/member"))?;
    for name in ["etcd", "kvd"] {
        let mut program = programs::command(programs::kvd()?);
        program.arg0(name).current_dir(&here);
        for urls in ["listen-client", "advertise-client", "listen-peer"] {
            program.arg(format!("--{urls}-urls=http://127.0.0.1:0"));
        }
        let log = String::from_utf8(running::output(&mut program, b"")?.stderr)?;
        ensure!(fs::read_dir(&here)?.next().is_none(), "{name} created a data directory");
        ensure_ends_with(&log, "var/lib/kvd/default.kvd")?;
    }
    Ok(())
}
