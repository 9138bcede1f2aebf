//! A member whose disk is frozen, with its log files on that disk: it sheds its clients if the others can serve, and
//! otherwise lets them wait.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use kvd_client::proto::etcdserverpb::WatchRequest;
use kvd_client::proto::etcdserverpb::watch_client::WatchClient;
use kvd_client::proto::proxy::NOT_SENT;
use kvd_cluster::disk::{Kind, LoopDisk};
use kvd_kit::cluster::{Cluster, Place, Program, memory_folder};
use kvd_kit::isolate::in_private_mounts;
use kvd_kit::wait::{self, TIMEOUT};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::metrics::metric;
use kvd_tests::http::ask;
use tonic::Code;

/// Space for the preallocated log and the reserve, and little more.
const DISK_BYTES: u64 = 700 << 20;

const CAUSE: &str = "disk is stalled";

fn is_ready(url: &str) -> anyhow::Result<bool> {
    Ok(ask(url, "GET", "/readyz", "")?.status == 200)
}

#[test]
fn a_follower_with_a_frozen_disk_sheds_its_clients_and_returns() -> anyhow::Result<()> {
    in_private_mounts(&["mkfs.ext4"], || {
        let (disk, memory) = (LoopDisk::new(Kind::Ext4, DISK_BYTES)?, memory_folder()?);
        let places =
            [disk.path(), memory.path(), memory.path()].map(|it| Place::new(it.to_owned()));
        let flags = |name: &str| match name {
            "m0" => vec![
                format!("--log-outputs=stderr,{}/kvd.log", disk.path().display()),
                "--avoid-leadership".to_owned(),
            ],
            _ => Vec::new(),
        };
        let cluster = Cluster::start_each(&Program::kvd()?, places.into(), flags)?;
        let (url, all) = (&cluster.endpoints()[0], Caller::new(&cluster.endpoints())?);
        wait::until("another member leads", || Ok(all.leader()? != 0))?;
        all.raw_put(url, "k", b"v".to_vec())?;
        let one = Caller::new(std::slice::from_ref(url))?;
        let mut watch = one.run(|client| async move {
            let requests = futures_util::stream::pending::<WatchRequest>();
            WatchClient::new(client.channel()).watch(requests).await
        })?;

        let frozen = disk.freeze()?;
        let (begun, mut idle) =
            (Instant::now(), TcpStream::connect(url.trim_start_matches("http://"))?);
        idle.write_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
        all.raw_put(&cluster.endpoints()[1], "other", Vec::new())?;
        wait::until("the member is not ready", || Ok(!is_ready(url)?))?;
        ensure!(begun.elapsed() < Duration::from_secs(1), "after {:?}", begun.elapsed());
        for path in ["/readyz", "/health", "/role/voter"] {
            let answer = ask(url, "GET", path, "")?;
            ensure!(answer.status == 503 && answer.body.contains(CAUSE), "{path}: {answer:?}");
        }
        ensure!(ask(url, "GET", "/livez", "")?.status == 200, "a restart would not help");
        ensure!(metric(url, "kvd_sick")? == Some(1));
        ensure!(all.status(url)?.errors.concat().contains(CAUSE));
        idle.set_read_timeout(Some(TIMEOUT))?;
        idle.read_to_end(&mut Vec::new()).context("its clients keep their connections")?;
        let refused = all.raw_put(url, "refused", Vec::new()).err().context("a write was taken")?;
        ensure!(refused.message() == NOT_SENT, "{refused:?}");
        let refused = all.raw_get(url, "k", false).err().context("a read was taken")?;
        ensure!(refused.code() == Code::Unavailable && refused.message().contains(CAUSE));
        ensure!(all.raw_get(url, "k", true)?.kvs.len() == 1, "no serializable read");
        let ended = one.run(|_client| async {
            tokio::time::timeout(TIMEOUT, watch.get_mut().message()).await
        })?;
        ensure!(ended.is_err_and(|status| status.message().contains(CAUSE)), "the watch goes on");
        // Clients take turns in their first endpoint, so one of these begins with the sick member.
        for _ in 0..3 {
            Caller::new(&cluster.endpoints())?
                .run(|client| async move { client.put("k", "w").await })?;
        }

        frozen.thaw()?;
        wait::until("the member is ready", || is_ready(url))?;
        ensure!(all.raw_get(url, "refused", false)?.kvs.is_empty(), "a refused write was applied");
        all.raw_put(url, "k", b"x".to_vec())?;
        Ok(())
    })
}

#[test]
fn clients_wait_if_no_member_is_better() -> anyhow::Result<()> {
    in_private_mounts(&["mkfs.ext4"], || {
        for members in [1, 3] {
            let disk = LoopDisk::new(Kind::Ext4, 2 * DISK_BYTES)?;
            let cluster =
                Cluster::start_in(&Program::kvd()?, &vec![disk.path().to_owned(); members], &[])?;
            let endpoints = cluster.endpoints();
            let (url, caller) = (&endpoints[0], Caller::new(&endpoints)?);
            let frozen = disk.freeze()?;
            std::thread::scope(|scope| {
                let put = scope.spawn(|| caller.raw_put(url, "k", Vec::new()));
                // Longer than a member needs to fall sick.
                wait::let_pass(Duration::from_millis(4500));
                frozen.thaw()?;
                anyhow::Ok(put.join().ok().context("the put panicked")??)
            })?;
            let sick =
                cluster.members().iter().flat_map(|it| it.log()).find(|it| it.contains("is sick"));
            ensure!(sick.is_none(), "{sick:?}");
        }
        Ok(())
    })
}
