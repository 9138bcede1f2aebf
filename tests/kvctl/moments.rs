//! Times instead of revisions, and where a write spends its time. Only kvd knows both.

use std::collections::BTreeSet;
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use kvd_client::Client;
use kvd_kit::cluster::Cluster;
use kvd_kit::{running, wait};
use serde_json::Value;

use crate::kvctl::support::{self, connect, kvctl, start};

fn works(cluster: &Cluster, arguments: &[&str]) -> Result<String> {
    support::works(kvctl(cluster).args(arguments))
}

#[expect(clippy::disallowed_methods, reason = "members note the time of day")]
fn now() -> SystemTime {
    SystemTime::now()
}

/// Puts a key. Returns a time at which a member has noted it as the newest.
async fn put_and_wait(client: &Client, key: &str) -> Result<SystemTime> {
    let revision = client.put(key.to_owned(), "1").await?.header.context("no header")?.revision;
    let mut time = now();
    wait::until_async("the revision is noted", async || {
        time = now();
        Ok(client.revision_at(time).await?.revision >= revision)
    })
    .await?;
    Ok(time)
}

#[tokio::test]
async fn deleted_keys_of_a_time_come_back() -> Result<()> {
    let cluster = start(1)?;
    let client = connect(&cluster).await?;
    let noted = put_and_wait(&client, "/a/1").await?;
    // A second note, so that the deletion falls into a later second than the first.
    put_and_wait(&client, "/b").await?;
    works(&cluster, &["del", "/a/1"])?;
    let time = humantime::format_rfc3339_seconds(noted).to_string();
    assert_eq!(works(&cluster, &["diff", "--from", &time, "/a/"])?, "deleted /a/1\n");
    let undeleted = works(&cluster, &["undelete", "/a/", "--at", &time])?;
    assert_eq!(undeleted, "restored 1 keys, skipped 0\n");
    assert_eq!(works(&cluster, &["get", "/a/1", "--print-value-only"])?, "1\n");

    let early = running::output(kvctl(&cluster).args(["undelete", "/a/", "--at", "3d ago"]), b"")?;
    let told = String::from_utf8(early.stderr)?;
    assert!(!early.status.success() && told.contains("their notes begin at 20"), "{told}");
    Ok(())
}

/// The output of `kvctl trace`. On a busy machine, a member can need longer for its report than kvctl waits.
fn trace(cluster: &Cluster, arguments: &[&str]) -> Result<String> {
    wait::ok("every member reports", || {
        let output = running::output(kvctl(cluster).arg("trace").args(arguments), b"")?;
        assert!(output.status.success(), "{output:?}");
        ensure!(output.stderr.is_empty(), "{output:?}");
        Ok(String::from_utf8(output.stdout)?)
    })
}

#[test]
fn each_member_reports_its_steps() -> Result<()> {
    let cluster = start(3)?;
    let traced = trace(&cluster, &["put", "k", "v", "-o", "json"])?;
    let traced: Value = serde_json::from_str(&traced)?;
    let steps = traced["steps"].as_array().context("no steps")?;
    let members = |name: &str| -> BTreeSet<&str> {
        let of_name = steps.iter().filter(|step| step["step"] == name);
        of_name.filter_map(|step| step["member"].as_str()).collect()
    };
    let all = BTreeSet::from(["m0", "m1", "m2"]);
    assert_eq!((members("append"), members("apply")), (all.clone(), all), "{traced}");
    assert_eq!(members("Put").len(), 1, "{traced}");
    let leader = traced["leader"].as_str().context("no leader")?;
    assert_ne!(members("Put").contains(leader), members("propose").contains(leader), "{traced}");
    assert_eq!(works(&cluster, &["get", "k", "--print-value-only"])?, "v\n");

    let text = trace(&cluster, &["put", "k", "w"])?;
    assert!(text.starts_with("OK: revision ") && text.contains("(leader)  append "), "{text}");
    Ok(())
}
