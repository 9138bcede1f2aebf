//! What one member tells about the load and the leaders of all: the calls Load and Survey.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, stream};
use kvd_kit::cluster::{Cluster, Program, loopback_address};
use kvd_kit::wait;
use kvd_proto::etcdserverpb::auth_client::AuthClient;
use kvd_proto::etcdserverpb::cluster_client::ClusterClient;
use kvd_proto::etcdserverpb::kv_client::KvClient;
use kvd_proto::etcdserverpb::lease_client::LeaseClient;
use kvd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use kvd_proto::etcdserverpb::{self as etcd};
use kvd_proto::insight::insight_client::InsightClient;
use kvd_proto::insight::{self as pb, LoadReply, SurveyReply, SurveyRequest};
use kvd_proto::v3lockpb::LockRequest;
use kvd_proto::v3lockpb::lock_client::LockClient;
use kvd_tests::accounts::{connect, load, signed, watch};
use kvd_tests::auth::guarded;
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::steady;
use kvd_tests::http;
use kvd_tests::process::free_port;
use kvd_tests::raw::{prefix, put};
use tokio::runtime::Runtime;
use tonic::transport::Channel;
use tonic::{Code, Status};

async fn survey(channel: &Channel, token: &str) -> Result<SurveyReply, Status> {
    let request = signed(token, SurveyRequest {});
    Ok(InsightClient::new(channel.clone()).survey(request).await?.into_inner())
}

/// The load of the last hour, once it meets the condition.
async fn load_when(
    (channel, token): (&Channel, &str),
    what: &str,
    holds: impl Fn(&LoadReply) -> bool,
) -> Result<LoadReply> {
    let mut last = LoadReply::default();
    let waited = wait::until_async(what, async || {
        last = load(channel, token, 3600).await?;
        Ok(holds(&last))
    });
    waited.await.with_context(|| format!("{:?} {:?}", last.clients, last.missing))?;
    Ok(last)
}

fn of_client(load: &LoadReply, user: &str, address: Ipv4Addr) -> pb::Usage {
    let client =
        pb::Client { user: user.into(), address: address.to_string(), ..Default::default() };
    let found = load.clients.iter().find(|it| it.client.as_ref() == Some(&client));
    found.and_then(|it| it.usage).unwrap_or_default()
}

fn of_prefix(load: &LoadReply, prefix: &str) -> pb::Usage {
    load.prefixes.iter().find(|it| it.prefix == prefix).and_then(|it| it.usage).unwrap_or_default()
}

#[test]
fn one_member_reports_the_clients_of_all() -> Result<()> {
    let cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &steady())?;
    let urls = cluster.endpoints();
    Runtime::new()?.block_on(async {
        let (writer, watcher) = (loopback_address(), loopback_address());
        let asked = (&connect(&urls[0], loopback_address()).await?, "");
        let keys = ["/app/jobs/1", "/app/jobs/2", "/other/1"].map(str::to_owned).into();
        let mut events = watch(connect(&urls[2], watcher).await?, "", keys).await?;
        for url in &urls[1..] {
            let mut kv = KvClient::new(connect(url, writer).await?);
            kv.put(put("/app/jobs/1", 10_000)).await?;
            events.message().await?;
            kv.range(prefix("/app/jobs/")).await?;
            kv.range_stream(prefix("/app/jobs/")).await?.into_inner().count().await;
            ensure!(kv.put(etcd::PutRequest { lease: 7, ..put("/app/jobs/3", 0) }).await.is_err());
        }
        let load = load_when(asked, "all requests are counted", |it| {
            it.missing.is_empty()
                && of_client(it, "", writer).requests == 8
                && of_client(it, "", watcher).bytes_out > 20_000
        });
        let load = load.await?;
        let (written, watched) = (of_client(&load, "", writer), of_client(&load, "", watcher));
        ensure!((20_000..21_000).contains(&written.bytes_in), "{written:?}");
        ensure!(
            (40_000..41_000).contains(&written.bytes_out) && written.refusals == 2,
            "{written:?}"
        );
        ensure!((watched.requests, watched.watches, watched.refusals) == (4, 3, 0), "{watched:?}");
        ensure!(load.clients[0].prefix.as_ref().is_some_and(|it| it == "/app/jobs/"));
        let (jobs, other) = (of_prefix(&load, "/app/jobs/"), of_prefix(&load, "/other/"));
        ensure!(jobs.watches == 2 && jobs.bytes_out > 60_000, "{jobs:?}");
        ensure!(other.watches == 1 && other.bytes_out < 100, "{other:?}");
        ensure!(load.heat[0].prefix == "/app/jobs/");
        let usages = load.intervals.iter().filter_map(|it| it.usage);
        ensure!(
            usages.map(|it| it.requests).sum::<u64>() == load.total.unwrap_or_default().requests
        );
        ensure!(load.intervals.len() == 360 && load.intervals.iter().any(|it| it.p99_us > 0));
        let is_put = |it: &&pb::SlowRequest| it.method == "Put" && it.code == "OK";
        let slow = load.slow.iter().find(is_put).context("no put among the slowest requests")?;
        let steps_us: u64 = slow.steps.iter().map(|step| step.took_us).sum();
        ensure!(slow.member != "m0" && steps_us.abs_diff(slow.took_us) < 100, "{slow:?}");
        ensure!(slow.steps.iter().any(|step| step.name == "commit and apply"), "{slow:?}");
        ensure!(load.slow.iter().all(|it| !["Load", "RangeStream"].contains(&&*it.method)));

        drop(events);
        load_when(asked, "the watches end", |it| it.total.is_some_and(|it| it.watches == 0))
            .await?;

        // A lock is counted while its client waits for it.
        let (locker, lock) = (loopback_address(), LockRequest { name: "/lock/a".into(), lease: 0 });
        let mut locks = LockClient::new(connect(&urls[1], locker).await?);
        locks.lock(lock.clone()).await?;
        let waiting = tokio::spawn(async move { locks.lock(lock).await });
        let load =
            load_when(asked, "both count", |it| of_prefix(it, "/lock/a/").requests == 2).await?;
        ensure!(!waiting.is_finished() && load.slow.iter().all(|it| it.method != "Lock"));

        // More writes than may be in flight. Large ones would queue for their compression instead.
        let kv = KvClient::new(connect(&urls[1], writer).await?);
        wait::until_async("writes have waited", async || {
            let puts = (0..1000).map(async |_| kv.clone().put(put("/burst/1", 100)).await);
            try_join_all(puts).await?;
            Ok(of_client(&self::load(asked.0, "", 3600).await?, "", writer).waiting_us > 0)
        })
        .await
    })
}

#[test]
fn users_are_named_to_root_alone() -> Result<()> {
    let metrics = format!("http://{}", SocketAddr::from((loopback_address(), free_port()?)));
    let cluster =
        Cluster::start(&Program::kvd()?, 1, &[format!("--listen-metrics-urls={metrics}")])?;
    let url = &cluster.endpoints()[0];
    let shows_clients = |url: &str| -> Result<bool> {
        Ok(http::ask(url, "GET", "/metrics", "")?.body.contains("kvd_top_client_watches{"))
    };
    Caller::new(&cluster.endpoints())?.put("/secret/prefix/1", "v")?;
    ensure!(shows_clients(url)?);
    guarded(&cluster)?;
    ensure!(!shows_clients(url)? && shows_clients(&metrics)?);
    Runtime::new()?.block_on(async {
        let from = loopback_address();
        let channel = connect(url, from).await?;
        let login = async |name: &str, password: &str| {
            let request =
                etcd::AuthenticateRequest { name: name.into(), password: password.into() };
            anyhow::Ok(
                AuthClient::new(channel.clone()).authenticate(request).await?.into_inner().token,
            )
        };
        let (alice, root) = (login("alice", "a").await?, login("root", "r").await?);
        let refused = load(&channel, &alice, 0).await.err().context("alice got the load")?;
        ensure!(refused.code() == Code::PermissionDenied, "{refused}");
        ensure!(load(&channel, "", 0).await.is_err() && survey(&channel, "").await.is_err());
        let metrics = &survey(&channel, &alice).await?.members[0].metrics;
        for family in
            ["kvd_backup_enabled", "kvd_tls_", "etcd_disk_wal_fsync_duration_seconds_bucket"]
        {
            ensure!(metrics.contains(family), "{family} is missing in {metrics}");
        }
        ensure!(
            !["prefix", "alice", "kvd_top_"].iter().any(|it| metrics.contains(it)),
            "{metrics}"
        );

        // Only its requests tell whose a stream is. She may watch the first key only.
        let _open = watch(channel.clone(), &alice, vec!["a".into(), "b".into()]).await?;
        let renewals =
            stream::iter([etcd::LeaseKeepAliveRequest { id: 7 }; 5]).chain(stream::pending());
        let mut leases = LeaseClient::new(channel.clone());
        let _renewing = leases.lease_keep_alive(signed(&alice, renewals)).await?;
        let load = load_when((&channel, &root), "her streams are counted", |it| {
            of_client(it, "alice", from).requests == 1 + (1 + 2) + (1 + 5)
        });
        let load = load.await?;
        let (hers, anonymous) = (of_client(&load, "alice", from), of_client(&load, "", from));
        ensure!((hers.refusals, hers.watches) == (2, 1), "{hers:?}");
        ensure!((anonymous.requests, anonymous.refusals) == (4, 2), "{anonymous:?}");
        Ok(())
    })
}

#[test]
fn a_learner_without_a_quorum_answers_and_names_the_missing() -> Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let (runtime, from, place) = (Runtime::new()?, loopback_address(), cluster.place()?);
    let first = runtime.block_on(connect(&cluster.endpoints()[0], from))?;
    let add = etcd::MemberAddRequest { peer_ur_ls: vec![place.peer_url()], is_learner: true };
    wait::ok("a learner is added", || {
        Ok(runtime.block_on(ClusterClient::new(first.clone()).member_add(add.clone()))?)
    })?;
    let learner = cluster.join(&place, &[0, 1, 2], &[])?;
    cluster.member(learner).wait_ready()?;
    let learner = runtime.block_on(connect(&cluster.endpoints()[learner], from))?;
    runtime.block_on(KvClient::new(first.clone()).put(put("/before/1", 1)))?;
    cluster.member(1).kill()?;
    cluster.member(2).pause()?;
    for asked in [&first, &learner] {
        let survey = wait::some("two members answer without a leader", || {
            let survey = runtime.block_on(survey(asked, ""))?;
            let statuses = survey.members.iter().filter_map(|it| it.status.as_ref());
            Ok((statuses.filter(|it| it.leader == 0).count() == 2).then_some(survey))
        })?;
        let has_error = survey.members.iter().map(|it| !it.error.is_empty());
        ensure!(has_error.eq([false, true, true, false]), "{:?}", survey.members);
        ensure!(survey.members[0].metrics.contains("etcd_network_peer_round_trip_time_seconds"));
        let expected = [("m1", "no connection to its peer port"), ("m2", "no response within 1 s")];
        let load = runtime.block_on(load_when((asked, ""), "two are missing", |it| {
            it.missing.iter().map(|it| (&*it.member, &*it.error)).eq(expected)
        }))?;
        ensure!(of_prefix(&load, "/before/").requests == 1, "{:?}", load.prefixes);
    }
    Ok(())
}

#[test]
fn each_leader_has_the_reason_for_which_it_came() -> Result<()> {
    // Longer than a busy machine holds a process up, so that each election has the cause that this test gives it.
    let flags = ["--election-timeout=3000".to_owned()];
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &flags)?;
    let (runtime, urls) = (Runtime::new()?, cluster.endpoints());
    let caller = Caller::new(&urls)?;
    let at = |member: usize| runtime.block_on(connect(&urls[member % 3], loopback_address()));
    let id = |member: usize| -> Result<u64> {
        Ok(caller.status(&urls[member % 3])?.header.context("a header")?.member_id)
    };
    // Members learn a reason a moment after the leader.
    let ensure_ended = |asked: usize, term: u64, reason: &str| {
        let channel = at(asked)?;
        wait::ok(reason, || {
            let all = runtime.block_on(survey(&channel, ""))?.leaderships;
            ensure!(all.is_sorted_by(|newer, older| newer.since_ms >= older.since_ms), "{all:?}");
            let next = all.iter().rfind(|it| it.term > term);
            ensure!(next.is_some_and(|it| it.reason == reason), "after term {term}: {all:?}");
            Ok(())
        })
    };
    let leadership = || {
        let leader = caller.leader()?;
        caller.put("a", "1")?;
        anyhow::Ok((leader, caller.status(&urls[leader])?.raft_term))
    };
    ensure_ended(0, 0, "the first election")?;

    let (leader, term) = leadership()?;
    let request = etcd::MoveLeaderRequest { target_id: id(leader + 1)? };
    runtime.block_on(MaintenanceClient::new(at(leader)?).move_leader(request))?;
    ensure_ended(leader + 2, term, "the previous leader handed over on request")?;

    let (leader, silent) = leadership()?;
    let silence = "no leader was heard for an election timeout";
    cluster.member(leader).pause()?;
    ensure_ended(leader + 1, silent, silence)?;
    cluster.member(leader).resume()?;
    wait::until("it follows", || Ok(caller.status(&urls[leader])?.raft_term > silent))?;

    let (leader, term) = leadership()?;
    cluster.member(leader).kill()?;
    ensure_ended(leader + 1, term, "the previous leader's process ended")?;
    // The member that starts again has seen none of this.
    cluster.member(leader).restart()?;
    ensure_ended(leader, term, "the previous leader's process ended")?;
    ensure_ended(leader, silent, silence)
}
