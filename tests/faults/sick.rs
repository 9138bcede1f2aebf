//! A member that cannot serve says so, and a stalled output of its log does not stop it. The lab has frozen disks.

use std::fs::OpenOptions;
use std::io::{BufRead as _, BufReader};

use anyhow::{Context as _, ensure};
use kvd_client::proto::etcdserverpb::watch_client::WatchClient;
use kvd_client::proto::etcdserverpb::{MemberAddRequest, WatchRequest};
use kvd_client::proto::proxy::NOT_SENT;
use kvd_kit::cluster::{Cluster, Program, memory_folder};
use kvd_kit::{programs, wait};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::metrics::forget_log;
use kvd_tests::fault::short_log;
use kvd_tests::http::{Answer, ask};
use tonic::Code;

use crate::faults::start::damage_states;

/// The response of `/readyz`, once the member is alive. Fails if the member is ready.
fn alive_but_unready(url: &str) -> anyhow::Result<Answer> {
    let alive = wait::ok("the member answers a probe", || ask(url, "GET", "/livez", ""))?;
    let ready = ask(url, "GET", "/readyz", "")?;
    ensure!((alive.status, ready.status) == (200, 503), "{alive:?} {ready:?}");
    Ok(ready)
}

#[test]
fn a_new_member_serves_no_reads_before_its_first_state() -> anyhow::Result<()> {
    for is_learner in [false, true] {
        let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 1, &[])?;
        let first = Caller::new(&cluster.endpoints())?;
        first.put("k", "v")?;
        let (place, elsewhere) = (cluster.place()?, cluster.place()?);
        let add = MemberAddRequest { peer_ur_ls: vec![place.peer_url()], is_learner };
        first.run(|client| async move { client.member_add(add).await })?;
        // The leader cannot reach it, so no state arrives.
        let listen = format!("--listen-peer-urls={}", elsewhere.peer_url());
        let new = cluster.join(&place, &[0], &[listen])?;
        cluster.members()[new].wait_log("serving client traffic")?;

        let url = place.client_url();
        let ready = alive_but_unready(&url)?;
        ensure!(ready.body.contains("still fetching its first state"), "{ready:?}");
        let caller = Caller::new(std::slice::from_ref(&url))?;
        let read = caller.raw_get(&url, "k", true).err().context("an empty store was served")?;
        ensure!(read.code() == Code::Unavailable, "{read:?}");
        let watch = caller.run(|client| async move {
            let requests = futures_util::stream::pending::<WatchRequest>();
            WatchClient::new(client.channel()).watch(requests).await.map(drop)
        });
        let watch = watch.err().context("an empty store was watched")?;
        ensure!(watch.message() == read.message() || watch.message() == NOT_SENT, "{watch:?}");

        cluster.move_to(new, &place);
        cluster.member(new).restart()?;
        ensure!(caller.raw_get(&url, "k", true)?.kvs.len() == 1, "it is ready without the key");
    }
    Ok(())
}

#[test]
fn a_member_that_fetches_a_state_is_alive_but_not_ready() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 2, &short_log())?;
    let url = cluster.endpoints()[1].clone();
    forget_log(&url)?;
    cluster.member(0).kill()?;
    cluster.member(1).kill()?;
    damage_states(cluster.members()[1].data_dir())?;
    cluster.member(1).spawn()?;
    cluster.members()[1].wait_log("fetching the state from a peer")?;
    alive_but_unready(&url)?;
    cluster.member(0).restart()?;
    wait::until("it is ready", || {
        Ok(ask(&url, "GET", "/readyz", "").is_ok_and(|it| it.status == 200))
    })
}

#[test]
fn a_log_that_is_not_read_stops_no_request_and_loses_no_line() -> anyhow::Result<()> {
    // Their lines are several times what a pipe holds.
    const WRITES: usize = 300;
    let directory = memory_folder()?;
    let path = directory.path().join("pipe");
    ensure!(programs::command("mkfifo").arg(&path).status()?.success());
    let pipe = OpenOptions::new().read(true).write(true).open(&path)?;
    let flags = [
        format!("--log-outputs=stderr,{}", path.display()),
        format!("--audit-log={}", path.display()),
        "--audit-level=write".to_owned(),
    ];
    let cluster = Cluster::start_in_memory(&Program::kvd()?, 1, &flags)?;
    let (url, caller) = (&cluster.endpoints()[0], Caller::new(&cluster.endpoints())?);
    for number in 0..WRITES {
        caller.raw_put(url, &format!("{number:0500}"), Vec::new())?;
    }
    ensure!(ask(url, "GET", "/readyz", "")?.status == 200, "the member is not ready");
    let lines = BufReader::new(pipe).lines().map_while(Result::ok);
    // The warning about a slow request names the call too.
    let mut puts =
        lines.filter(|line| line.contains("\"Put\"") && line.contains("\"msg\":\"write\""));
    let last = puts.nth(WRITES - 1).context("the pipe stays open")?;
    ensure!(last.contains(&format!("{:0500}", WRITES - 1)), "{last}");
    Ok(())
}
