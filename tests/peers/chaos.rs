//! Runs of kvd-chaos that need neither root nor Go. They give clients much time, because other tests share the machine.

use anyhow::{Result, ensure};
use kvd_kit::programs::{self, kvd};
use kvd_tests::chaos::Run;

#[test]
fn nothing_acknowledged_is_lost_to_kills_and_pauses() -> Result<()> {
    let flags = "--workload=register,append,watch,lease,kubernetes --faults=kill,kill-all,pause,compact \
                 --rounds=2 --fault-time=1s --no-porcupine";
    let run = Run::of(&kvd()?, flags)?
        .ends(0, &["start-kill", "verdict: valid; 8 faults ran, 4 of 4 kinds"])?;
    let history = run.file("history.edn")?;
    let key = history.split(":f :write, :value [").nth(1).and_then(|rest| rest.split(' ').next());
    let register = run.file(&format!("registers/{}.edn", key.unwrap_or_default()))?;
    let of_key = [":read", ":write", ":cas"]
        .map(|f| history.matches(&format!(":f {f}, :value [{} ", key.unwrap_or_default())).count());
    ensure!(register.lines().count() == of_key.iter().sum::<usize>(), "{register}");
    for member in 0..3 {
        let log = run.file(&format!("m{member}.log"))?;
        let is_error = |line: &&str| {
            ["error", "fatal"].iter().any(|it| line.contains(&format!("\"level\":\"{it}\"")))
        };
        let errors: Vec<&str> = log.lines().filter(is_error).collect();
        ensure!(log.contains("ready to serve") && errors.is_empty(), "m{member}: {errors:#?}");
    }
    Ok(())
}

/// Takes each of these steps once, at the leader.
fn operate(flags: &str, texts: &[&str]) -> Result<()> {
    let common =
        "--workload=append,watch,lease --rate=120 --rounds=1 --fault-time=200ms --timeout=3s";
    Run::of(&kvd()?, &format!("{common} --no-porcupine {flags}"))?.ends(0, texts).map(drop)
}

#[test]
fn an_operator_changes_the_members() -> Result<()> {
    operate("--faults=replace,replace-by-kvctl,grow,learner,url,join", &["refused: "])
}

#[test]
fn an_operator_restarts_members_and_mixes_up_their_folders() -> Result<()> {
    operate(
        "--faults=restart,restart-wrong-list,pause-majority,pause-all,data,log,sectors",
        &["refused: "],
    )
}

#[test]
fn an_operator_recovers_from_disasters() -> Result<()> {
    operate("--faults=force,restore,restore-unraised,no-space --users --tls", &["removed"])
}

#[test]
fn writes_with_request_ids_have_known_outcomes_and_count_once() -> Result<()> {
    let flags = "--workload=request-id --faults=kill --time=10s --fault-time=500ms --rate=2000 --timeout=12s \
                 --tls --no-porcupine";
    let history = Run::of(&kvd()?, flags)?.ends(0, &["(leader)"])?.file("history.edn")?;
    let unknown = history.lines().find(|line| line.contains(":info") && !line.contains(":nemesis"));
    ensure!(unknown.is_none(), "{unknown:?}");
    Ok(())
}

#[test]
fn serializable_reads_are_reported_as_stale() -> Result<()> {
    // In the second round a follower gets no entries, while the others go on.
    let flags = "--serializable --faults=swallow --rounds=2 --fault-time=1s --no-porcupine";
    let texts = ["kvd-check, requests: valid", "kvd-check, operations: invalid", "violation: "];
    let run = Run::of(&kvd()?, flags)?.ends(1, &texts)?;
    let page = run.file("index.html")?;
    let (head, evidence) = page.split_once("<h2>").unwrap_or_default();
    ensure!(head.contains("kvd 0.") && head.contains("asked for serializable reads"), "{head}");
    ensure!(evidence.contains(" on m"), "the page lacks the timeline, or its members");
    Ok(())
}

#[test]
fn a_holder_that_pauses_loses_updates_only_without_fencing() -> Result<()> {
    let run = |workload| {
        Run::of(&kvd()?, &format!("--workload={workload} --faults=none --time=12s --no-porcupine"))
    };
    run("lock-unfenced")?
        .ends(1, &["kvd-check, requests: valid", "kvd-check, operations: invalid"])?;
    let fenced = run("lock")?.ends(0, &[])?.file("history.edn")?;
    ensure!(fenced.contains("comparison failed"), "no write was fenced off");
    Ok(())
}

#[test]
fn a_run_that_cannot_do_what_was_asked_is_not_valid() -> Result<()> {
    for (flags, code, cause) in [
        ("--faults=kil", 2, "there is no fault \"kil\""),
        ("--faults=upgrade", 2, "needs --upgrade-from"),
        ("--faults=operator --members=1", 2, "three members"),
        ("--faults=none --rounds=1", 2, "--rounds needs a fault"),
        ("--faults=restore --workload=backup", 2, "only one history"),
        (
            "--workload=large --faults=none --time=2s --no-porcupine",
            3,
            "0 removals of dictionaries",
        ),
        ("--faults=partition --members=2", 2, "three members"),
        ("--server-flag=--no-such-flag --no-porcupine", 2, "no-such-flag"),
        ("--time=1s --no-porcupine", 3, "before its first fault"),
    ] {
        Run::of(&kvd()?, flags)?.ends(code, &[cause])?;
    }
    Ok(())
}

#[test]
fn recorded_histories_are_judged() -> Result<()> {
    for (file, code) in [("valid.edn", 0), ("stale-read.edn", 1), ("missing.edn", 2)] {
        let mut chaos = programs::command(programs::kvd_chaos()?);
        let output =
            chaos.args(["check", "--no-porcupine", &format!("chaos/histories/{file}")]).output()?;
        ensure!(output.status.code() == Some(code), "{file}: {output:?}");
    }
    Ok(())
}

#[test]
fn a_history_that_proves_nothing_is_undecided() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("history.edn");
    let done = |function: &str, value: &str| {
        let line = |kind| format!("{{:process 0 :type :{kind} :f :{function} :value {value}}}\n");
        line("invoke") + &line("ok")
    };
    let unknown_function = done("write", "1") + &done("delete", "nil") + &done("read", "nil");
    for history in [String::new(), done("add", "1"), unknown_function] {
        std::fs::write(&file, &history)?;
        let mut chaos = programs::command(programs::kvd_chaos()?);
        chaos.args(["check", "--no-porcupine"]).arg(&file);
        ensure!(chaos.output()?.status.code() == Some(3), "{history}");
        ensure!(chaos.arg("--html").arg(&file).output()?.status.code() == Some(2));
        ensure!(std::fs::read_to_string(&file)? == history, "the history was overwritten");
    }
    Ok(())
}
