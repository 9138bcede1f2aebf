//! The audit log is private, and has the changes that no client waits for.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use anyhow::ensure;
use kvd_client::proto::etcdserverpb::alarm_request::AlarmAction;
use kvd_client::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use kvd_client::proto::etcdserverpb::{AlarmRequest, AlarmType};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait;
use kvd_tests::fault::caller::Caller;
use serde_json::Value;
use tonic::transport::Endpoint;

#[test]
fn it_has_the_alarm_that_a_member_raises_and_clears() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("logs/audit");
    let flags = [format!("--audit-log={}", file.display()), "--quota-backend-bytes=500000".into()];
    let cluster = Cluster::start_in_memory(&Program::kvd()?, 1, &flags)?;
    let mode = |path| fs::metadata(path).map(|it| it.permissions().mode() & 0o777);
    ensure!([mode(file.clone())?, mode(folder.path().join("logs"))?] == [0o600, 0o700]);

    let (endpoint, caller) = (&cluster.endpoints()[0], Caller::new(&cluster.endpoints())?);
    let has = |change: &str| {
        let text = fs::read_to_string(&file)?;
        let mut lines = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        Ok(lines.any(|line| {
            let about = line["about"].as_str().unwrap_or_default();
            about.contains(change) && about.contains("NoSpace") && line["outcome"] == "done"
        }))
    };
    ensure!(caller.raw_put(endpoint, "a", vec![0; 600_000]).is_err(), "beyond the quota");
    ensure!(has("raise: true")?, "{}", fs::read_to_string(&file)?);
    wait::until("the audit log has the cleared alarm", || has("raise: false"))
}

#[test]
fn it_has_a_change_whose_client_did_not_wait() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("audit");
    let flags = [format!("--audit-log={}", file.display())];
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 2, &flags)?;
    let endpoint = Endpoint::from_shared(cluster.endpoints()[0].clone())?;
    let caller = Caller::new(&cluster.endpoints())?;
    // Without a quorum, the change waits.
    cluster.member(1).kill()?;
    let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Nospace.into());
    wait::until("the audit log has the cancelled change", || {
        let _cancelled = caller.run(|_| async {
            let mut client = MaintenanceClient::new(endpoint.connect_lazy());
            let raised = client.alarm(AlarmRequest { action, alarm, member_id: 1 });
            tokio::time::timeout(Duration::from_millis(200), raised).await
        });
        let text = fs::read_to_string(&file)?;
        Ok(text.lines().any(|line| line.contains("raise: true") && line.contains("cancelled")))
    })
}
