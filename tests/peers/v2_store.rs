//! kvd has no v2 API, so a restore of etcd's data directory names the data that stays behind in the v2 store.

use std::fs;

use anyhow::{Result, ensure};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::{programs, wait};
use kvd_tests::fault::caller::Caller;
use kvd_tests::snapshot::run;

#[test]
fn data_in_the_v2_store_is_named() -> Result<()> {
    let flags = ["--enable-v2", "--snapshot-count=20"].map(str::to_owned);
    let mut cluster = Cluster::start_in_memory(&Program::etcd()?, 1, &flags)?;
    let caller = Caller::new(&cluster.endpoints())?;
    let member = cluster.member(0);
    let (data, endpoint) = (member.data_dir().to_owned(), member.client_url().to_owned());
    let curl = programs::find("curl")?;
    let v2 = |method: &str, key: &str| {
        let url = format!("{endpoint}/v2/keys/{key}");
        run(&curl, &["--fail", "--noproxy", "*", "-X", method, "-d", "value=v", &url])
    };
    v2("PUT", "flannel/in-the-snapshot")?;
    v2("PUT", "deleted")?;
    wait::until("etcd has written a snapshot", || {
        caller.put("k", "v")?;
        let mut files = fs::read_dir(data.join("member/snap"))?.flatten();
        Ok(files.any(|file| file.path().extension().is_some_and(|it| it == "snap")))
    })?;
    v2("DELETE", "deleted")?;
    v2("PUT", "in-the-log")?;
    member.kill()?;

    let names = ["/v2/keys/flannel/in-the-snapshot", "/v2/keys/in-the-log"];
    let is_named = |said: &str| {
        names.iter().all(|name| said.contains(name)) && !said.contains("/v2/keys/deleted")
    };
    let mut restore = programs::command(programs::kvctl()?);
    restore.args(["snapshot", "restore"]).arg(&data).arg("--data-dir");
    let restored = restore.arg(data.with_extension("kvd")).output()?;
    let said = String::from_utf8_lossy(&restored.stderr);
    ensure!(restored.status.success() && is_named(&said), "{said}");

    let mut plan = kvd_cluster::Plan::new(
        programs::command(programs::kvd()?),
        member.name().to_owned(),
        data,
        endpoint.clone(),
        member.peer_url().to_owned(),
    );
    plan.arguments.push("--adopt-etcd-data".to_owned());
    let adopted = plan.start()?;
    adopted.wait_ready()?;
    ensure!(is_named(&adopted.log().concat()), "{}", adopted.tail());
    Ok(())
}
