//! Runs all transcripts, or those that `KVD_ONLY` selects.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{fs, thread};

use kvd_kit::cluster::Program;
use kvd_kit::settings;
use parking_lot::Mutex;

use crate::script::transcript::Transcript;

/// Scripts that run in parallel. They mostly wait for servers to start.
const AT_ONCE: usize = 4;

/// Fails with all differences between the answers of `program` and the expected ones.
pub fn compare(program: &Program) -> anyhow::Result<()> {
    each(&|transcript| differences(transcript, program))
}

/// Writes the answers of `program` into the files.
pub fn record(program: &Program) -> anyhow::Result<()> {
    each(&|transcript| Ok(fs::write(&transcript.path, transcript.run(program)?).map(|()| None)?))
}

/// Runs `check` on all selected scripts, and fails with all differences found.
fn each(check: &Check<'_>) -> anyhow::Result<()> {
    let wanted = settings::only().unwrap_or_default();
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("api/scripts");
    let mut transcripts = Transcript::all(&folder)?;
    transcripts.retain(|transcript| transcript.name.contains(&wanted));
    assert!(!transcripts.is_empty(), "no script has {wanted:?} in its name");
    let next = AtomicUsize::new(0);
    let failures = Mutex::new(BTreeMap::new());
    let work = || {
        while let Some(transcript) = transcripts.get(next.fetch_add(1, Ordering::Relaxed)) {
            let found = check(transcript).unwrap_or_else(|error| Some(format!("{error:#}\n")));
            if let Some(found) = found {
                let mut failures = failures.lock();
                failures.insert(&transcript.name, found);
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..AT_ONCE {
            scope.spawn(work);
        }
    });
    let failures = failures.into_inner();
    let mut report = String::new();
    for (name, found) in &failures {
        write!(report, "\n{name}\n{found}  repeat with KVD_ONLY={name}\n")?;
    }
    assert!(
        failures.is_empty(),
        "{} of {} scripts differ:\n{report}",
        failures.len(),
        transcripts.len()
    );
    Ok(())
}

type Check<'a> = dyn Fn(&Transcript) -> anyhow::Result<Option<String>> + Sync + 'a;

/// Differences between the answers of `program` and the expected ones.
fn differences(transcript: &Transcript, program: &Program) -> anyhow::Result<Option<String>> {
    let (expected, found) = (transcript.expected(program), transcript.run(program)?);
    Ok((expected != found).then(|| compared(&expected, &found)))
}

/// The lines that differ. Both sides have the same commands, so blocks pair up.
fn compared(expected: &str, found: &str) -> String {
    let mut report = String::new();
    let mut pairs = expected.split("\n\n").zip(found.split("\n\n"));
    let mut describe = |expected: &str, found: &str| {
        let ours: Vec<&str> = found.lines().collect();
        for line in expected.lines().filter(|line| !ours.contains(line)) {
            let _ = writeln!(report, "  expected {line}");
        }
        let theirs: Vec<&str> = expected.lines().collect();
        for line in ours.iter().filter(|line| !theirs.contains(line)) {
            let _ = writeln!(report, "  found    {line}");
        }
        if report.is_empty() {
            let _ = writeln!(report, "  the same lines in another order:\n{found}");
        }
    };
    for (expected, found) in pairs.by_ref().filter(|(expected, found)| expected != found) {
        let command = expected.lines().find(|line| !line.starts_with('#')).unwrap_or_default();
        describe(&format!("at {command}\n{expected}"), found);
    }
    report
}
