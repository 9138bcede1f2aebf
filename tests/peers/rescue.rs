//! After a random past, `doctor`, `cluster recover` and `salvage` succeed only with a prefix of one history that has every
//! write of the survivors that they were given.

mod past;

use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context as _, Result, bail, ensure};
use kvd_client::Update;
use kvd_client::proto::etcdserverpb::WatchCreateRequest;
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::{programs, settings, wait};
use kvd_tests::fault::caller::Caller;
use kvd_tests::operator::Operator;
use kvd_tests::snapshot::restore;
use rand::RngExt as _;
use rand::seq::SliceRandom as _;

use self::past::{Disk, Past, Writes};

/// Cases that run at a time. They mostly wait for timeouts.
const THREADS: usize = 8;

#[test]
fn the_tools_never_make_it_worse() -> Result<()> {
    let seeds = settings::seeds(16);
    let next = AtomicU64::new(seeds.start);
    let cases = || {
        let own = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let fails = |seed: &u64| {
            case(*seed).inspect_err(|it| eprintln!("KVD_SEED={seed} failed: {it:#}")).is_err()
        };
        Vec::from_iter(own.take_while(|seed| seeds.contains(seed)).filter(fails))
    };
    let failed = std::thread::scope(|scope| {
        [(); THREADS]
            .map(|()| scope.spawn(cases))
            .map(|it| it.join().expect("no case panics"))
            .concat()
    });
    ensure!(failed.is_empty(), "these seeds failed: {failed:?}");
    Ok(())
}

fn case(seed: u64) -> Result<()> {
    let mut past = Past::new(seed)?;
    let ending = past.happen().and_then(|()| salvage(&mut past)).and_then(|()| recover(&mut past));
    eprintln!("seed {seed}: {}", past.story.join(", "));
    ending
}

fn salvage(past: &mut Past) -> Result<()> {
    let given = past.some_disks(1..=4);
    let paths = String::from_iter(given.iter().map(|disk| format!(" {}", disk.path.display())));
    let said = past.operator.run(&format!("kvctl salvage --output=salvaged.db{paths}"));
    let file = past.operator.directory().join("salvaged.db");
    past.story.push(format!("salvage: whole {}, written {}", said.is_ok(), file.exists()));
    let is_one_history = given.iter().all(|disk| disk.history == given[0].history);
    ensure!(said.is_ok() || !is_one_history, "salvage refuses one history: {said:?}");
    if said.is_ok() || file.exists() {
        let folder = past.operator.directory().join("salvaged");
        let place = restore(
            &programs::kvctl()?,
            &file,
            &folder,
            &Vec::from_iter(past.bump().split_whitespace()),
        )?;
        let cluster = Cluster::start_at(&Program::kvd()?, vec![place], &[])?;
        let claimed = given.iter().filter(|_| said.is_ok()).map(|disk| &disk.writes);
        judge(past, &cluster.endpoints()[0], claimed)
            .with_context(|| format!("{given:?}: {said:?}"))?;
    }
    Ok(())
}

fn recover(past: &mut Past) -> Result<()> {
    let (mut running, mut stopped) = (past.start_survivors()?, past.some_disks(0..=2));
    let mut endpoints = past.cluster.endpoints();
    endpoints.shuffle(&mut past.random);
    let operator = Operator::new(&endpoints)?;
    ensure!(operator.run("kvctl doctor").is_err(), "the doctor finds no problem");
    let (mut backup, mut flags) = (past.backup.clone(), past.bump());
    flags.extend(stopped.iter().map(|disk| format!(" --stopped={}", disk.path.display())));
    let mut location = backup.as_ref().map(|it| format!("--backups=file://{}", it.path.display()));
    // This operator gives up whatever the command names first.
    let (command, said) = loop {
        let command =
            format!("kvctl cluster recover {flags} {}", location.as_deref().unwrap_or_default());
        let said = operator.run(&command).map_err(|it| it.to_string());
        // A member ends if it learns that another history has removed it.
        running.retain(|disk| past.answers(disk.member));
        let refusal = match said {
            Ok(said) => break (command, said),
            Err(_) if running.is_empty() => return Ok(()),
            Err(refusal) => refusal,
        };
        let reason = refusal.rsplit("Error: ").next().unwrap_or_default();
        ensure!(past.histories.len() > 1 || !reason.contains("Only one history"), "{refusal}");
        let names = |disk: &Disk| reason.contains(&format!("--without={}", disk.path.display()));
        if let Some(at) = stopped.iter().position(names) {
            past.story.push("a directory is given up".to_owned());
            flags += &format!(" --without={}", stopped.remove(at).path.display());
        } else if reason.contains("backup") && backup.take().is_some() {
            past.story.push("the backup is given up".to_owned());
            flags += " --without-backups";
            location.take_if(|_| reason.contains("no backup"));
        } else if let Some(at) =
            running.iter().position(|it| reason.contains(&format!("--without=m{}", it.member)))
        {
            past.story.push("a member is given up".to_owned());
            flags += &format!(" --without=m{}", running.remove(at).member);
        } else {
            bail!("{refusal}");
        }
    };
    let best = running
        .iter()
        .find(|it| said.contains(&format!("m{} has the most", it.member)))
        .context(said.clone())?;
    let member = &past.cluster.members()[best.member];
    let (endpoint, act) = (
        member.client_url().to_owned(),
        format!("{command} --yes --data-dir={}", member.data_dir().display()),
    );
    if past.random.random_ratio(1, 4) {
        let astray = Operator::new(&[past.cluster.place()?.client_url()])?.run(&act);
        ensure!(
            astray.as_ref().is_err_and(|it| it.to_string().contains("in --endpoints")),
            "at a wrong address: {astray:?}"
        );
    }
    let steps = operator.run(&act)?;
    past.story.push(format!("recover continues with m{} of {}", best.member, running.len()));
    let saved = backup.iter().flat_map(|it| it.writes.get(&best.history));
    let claimed = running.iter().chain(&stopped).map(|disk| &disk.writes).chain(saved);
    let found = judge(past, &endpoint, claimed).context(steps.clone())?;
    // The old flags do not name a learner.
    if best.member < past.voters && past.random.random_ratio(1, 2) {
        past.histories.push(found);
        past.grow(best.member, Some(&steps))?;
        wait::ok("the doctor finds no problem", || {
            Operator::new(std::slice::from_ref(&endpoint))?.run("kvctl doctor")
        })?;
    }
    Ok(())
}

/// Returns the writes that the member has.
fn judge<'a>(
    past: &Past,
    endpoint: &str,
    claimed: impl Iterator<Item = &'a Writes>,
) -> Result<Writes> {
    let caller = Caller::new(&[endpoint.to_owned()])?;
    let kvs = caller.all(endpoint, "w")?.0.into_iter();
    let found =
        Writes::from_iter(kvs.map(|kv| (kv.key.escape_ascii().to_string(), kv.mod_revision)));
    ensure!(
        past.histories.iter().any(|it| it.starts_with(&found)),
        "no history begins with {found:?}"
    );
    for writes in claimed {
        ensure!(found.starts_with(writes), "writes are lost: {found:?} lacks some of {writes:?}");
    }
    let next = caller.put("next", "write")?;
    for history in past.histories.iter().filter(|history| !found.starts_with(history)) {
        // This watcher has seen a write that is gone.
        let seen = history.last().map_or(0, |write| write.1);
        ensure!(next > seen, "revision {next} has a second meaning");
        let request = WatchCreateRequest {
            key: "next".into(),
            start_revision: seen + 1,
            ..Default::default()
        };
        let first =
            caller.run(async |client| anyhow::Ok(client.watch(request).await?.next().await))?;
        ensure!(
            matches!(first, Some(Ok(Update::Resync { .. }))),
            "a watcher is not told: {first:?}"
        );
    }
    Ok(found)
}
