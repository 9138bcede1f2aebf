//! The commands of `operate.md`, `backup.md`, `migrate.md`, `security.md` and `kubernetes.md` in `server/docs`, exactly as written
//! there, with real members.
//!
//! Each section of the first page is one shell, which starts with the blocks before the first section; each other page
//! is one shell. Only addresses and the data folder are replaced. A text block has lines that must be printed,
//! in this order; `…` stands for any text.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use kvd_kit::cluster::loopback_network;
use kvd_kit::programs;
use rustix::process::{Pid, Signal, kill_process_group};

/// A section's shell script, and its expected output.
#[derive(Debug, Default)]
struct Section {
    title: String,
    script: String,
    printed: Vec<String>,
}

/// The page before its first section, and its sections that have commands.
fn sections(page: &str) -> Vec<Section> {
    let mut sections = vec![Section::default()];
    let mut fence = None;
    for line in page.lines() {
        let section = sections.last_mut().expect("there is a first one");
        match (fence, line.strip_prefix("```")) {
            (None, Some(kind)) => fence = Some(kind),
            (Some(_), Some(_)) => fence = None,
            (Some("sh"), None) => section.script.push_str(&format!("{line}\n")),
            (Some("text"), None) => section.printed.push(line.to_owned()),
            (Some(_), None) => {}
            (None, None) => {
                if let Some(title) = line.strip_prefix("## ") {
                    sections.push(Section { title: title.to_owned(), ..Section::default() });
                }
            }
        }
    }
    sections.retain(|section| !section.script.is_empty());
    sections
}

/// Whether a line matches the page.
fn fits(shown: &str, line: &str) -> bool {
    let mut rest = line;
    let mut parts = shown.split('…');
    let first = parts.next().unwrap_or_default();
    let Some(after) = rest.strip_prefix(first) else { return false };
    rest = after;
    for part in parts {
        let Some(at) = rest.find(part) else { return false };
        rest = &rest[at + part.len()..];
    }
    rest.is_empty() || shown.ends_with('…')
}

/// Runs a script; its members end with it in any case.
fn run(script: &str, folder: &Path, programs: &[PathBuf]) -> anyhow::Result<String> {
    let directories = programs.iter().filter_map(|program| program.parent().map(Path::to_owned));
    let stdout = folder.join("stdout");
    // If a member failed, some commands would wait forever.
    let mut shell = programs::command("timeout");
    shell.args(["--foreground", "600", "bash", "-euo", "pipefail", "-c", script]);
    shell.current_dir(folder);
    shell.env("PATH", programs::path_with(directories)?).env("KVCTL_COMMAND_TIMEOUT", "60s");
    // A file instead of a pipe, because members would keep the pipe open.
    shell.stdin(Stdio::null()).stdout(fs::File::create(&stdout)?);
    shell.stderr(fs::File::create(folder.join("stderr"))?);
    let mut shell = shell.process_group(0).spawn()?;
    let group = Pid::from_child(&shell);
    let ended = shell.wait();
    // Kills all processes that are left in the group.
    let _ = kill_process_group(group, Signal::KILL);
    let said = fs::read_to_string(folder.join("stderr"))?;
    ensure!(ended?.success(), "{script}\n{said}");
    Ok(fs::read_to_string(stdout)?)
}

/// Runs the commands in a network of their own, with kvd, kvctl and `others` in `PATH`, and checks their output.
fn check(title: &str, script: &str, printed: &[String], others: &[PathBuf]) -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let data = folder.path().display().to_string();
    let network = loopback_network();
    let here = |text: &str| {
        let text = text.replace("10.0.0.", &network).replace("127.0.0.", &network);
        text.replace("/var/lib/kvd", &data)
    };
    let programs = [&[programs::kvd()?, programs::kvctl()?], others].concat();
    let found = run(&here(script), folder.path(), &programs).with_context(|| title.to_owned())?;
    let mut lines = found.lines();
    for shown in printed {
        let shown = here(shown);
        ensure!(lines.any(|line| fits(&shown, line)), "{title}: no {shown:?} in\n{found}");
    }
    Ok(())
}

/// Runs the sections of `operate.md` whose commands are `wanted`, all at once.
pub fn check_sections(wanted: fn(&str) -> bool, others: &[PathBuf]) -> anyhow::Result<()> {
    let page = fs::read_to_string(programs::workspace().join("server/docs/operate.md"))?;
    let mut sections = sections(&page);
    ensure!(sections.len() > 4 && sections[0].title.is_empty(), "{sections:#?}");
    let setting = sections.remove(0).script;
    sections.retain(|section| wanted(&section.script));
    ensure!(!sections.is_empty(), "no section was selected");
    std::thread::scope(|scope| {
        let start = |Section { title, script, printed }| {
            let script = format!("{setting}{script}");
            scope.spawn(move || check(&title, &script, &printed, others))
        };
        let checks: Vec<_> = sections.into_iter().map(start).collect();
        checks.into_iter().try_for_each(|check| check.join().expect("a check does not panic"))
    })
}

/// Runs a page as one shell.
pub fn check_page(name: &str, others: &[PathBuf]) -> anyhow::Result<()> {
    let page = fs::read_to_string(programs::workspace().join("server/docs").join(name))?;
    let sections = sections(&page);
    ensure!(sections.len() >= 4, "{sections:#?}");
    let script: String = sections.iter().map(|section| section.script.as_str()).collect();
    let printed: Vec<String> = sections.into_iter().flat_map(|section| section.printed).collect();
    check(name, &script, &printed, others)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_compared_as_shown() {
        assert!(
            fits("a … c", "a b c") && fits("…, 2", "x, 2") && fits("a…", "abc") && fits("a", "a")
        );
        assert!(!fits("a", "ab") && !fits("a … c", "a b") && !fits("…, 2", "x, 21"));
    }
}
