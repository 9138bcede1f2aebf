//! Reading keys as people need them.

use std::process::{Output, Stdio};

use anyhow::{Context, Result, ensure};
use kvd_client::{Client, Op, Txn};
use kvd_kit::cluster::Cluster;
use kvd_kit::running::{self, Running};
use serde_json::{Value, json};

use crate::kvctl::support::{KVCTL, connect, endpoint, kvctl, patient, start};

/// A store with one member.
struct Store {
    cluster: Cluster,
    client: Client,
}

impl Store {
    async fn new() -> Result<Self> {
        let cluster = start(1)?;
        Ok(Self { client: connect(&cluster).await?, cluster })
    }

    /// Runs kvctl with arguments that are separated by blanks.
    fn run(&self, arguments: &str, stdin: &[u8]) -> Result<Output> {
        running::output(kvctl(&self.cluster).args(arguments.split(' ')), stdin)
    }

    /// The output of a command that must succeed.
    fn bytes(&self, arguments: &str) -> Result<Vec<u8>> {
        let output = self.run(arguments, b"")?;
        ensure!(output.status.success(), "{arguments}: {output:?}");
        Ok(output.stdout)
    }

    fn text(&self, arguments: &str) -> Result<String> {
        Ok(String::from_utf8(self.bytes(arguments)?)?)
    }

    /// The lines of a command's JSON.
    fn json(&self, arguments: &str) -> Result<Vec<Value>> {
        let text = self.text(&format!("{arguments} -o json"))?;
        text.lines().map(|line| Ok(serde_json::from_str(line)?)).collect()
    }

    /// The exit code and stderr of a command that must fail.
    fn failure(&self, arguments: &str) -> Result<(Option<i32>, String)> {
        let output = self.run(arguments, b"")?;
        ensure!(!output.status.success(), "{arguments}: {output:?}");
        ensure!(output.stdout.is_empty(), "{arguments}: {output:?}");
        Ok((output.status.code(), String::from_utf8(output.stderr)?))
    }

    /// Puts keys whose values are `1`, and returns the revision after that.
    async fn put(&self, keys: impl IntoIterator<Item = String>) -> Result<i64> {
        let keys: Vec<String> = keys.into_iter().collect();
        let mut revision = 0;
        for part in keys.chunks(100) {
            let put = |txn: Txn, key: &String| txn.then(Op::put(key.clone(), "1"));
            revision = self.client.commit(part.iter().fold(Txn::new(), put)).await?.revision;
        }
        Ok(revision)
    }
}

#[tokio::test]
async fn a_raw_value_is_written_byte_for_byte() -> Result<()> {
    let store = Store::new().await?;
    let value = b"\xff\0\x1b[2J\r\n";
    store.client.put("bytes", value.as_slice()).await?;
    store.client.put("empty", "").await?;
    assert_eq!(store.bytes("get --raw bytes")?, value);
    assert_eq!(store.bytes("get --raw empty")?, b"");
    assert_eq!(store.failure("get --raw none")?.0, Some(1));
    for wrong in ["bytes empty", "b --prefix", "b --from-key", "bytes -w json", "bytes --hex"] {
        assert_eq!(store.failure(&format!("get --raw {wrong}"))?.0, Some(128), "{wrong}");
    }
    Ok(())
}

#[tokio::test]
async fn a_terminal_gets_no_control_characters() -> Result<()> {
    let store = Store::new().await?;
    store.client.put("k\x1b", b"\x1b[2J\xff".as_slice()).await?;
    let object = b"k8s\0\x0a\x09\x0a\x02v1\x12\x03Pod\x12\x07\x0a\x05\x0a\x03web";
    store.client.put("l", object.as_slice()).await?;
    let line = format!("{} --endpoints {} get k z", *KVCTL, endpoint(&store.cluster));
    let mut terminal = patient("script");
    terminal.args(["-qec", &line, "/dev/null"]).stdin(Stdio::null()).stdout(Stdio::piped());
    let shown = String::from_utf8(Running::start(&mut terminal)?.finish()?.stdout)?;
    let lines: Vec<&str> = shown.lines().collect();
    assert_eq!(lines, ["k\\x1b", "\\x1b[2J\\xff", "l", "v1 Pod web, 24 B"]);
    let piped = [b"k\x1b\n\x1b[2J\xff\nl\n", object.as_slice(), b"\n"].concat();
    assert_eq!(store.bytes("get k z")?, piped);
    Ok(())
}

#[tokio::test]
async fn json_has_text_and_safe_numbers() -> Result<()> {
    let store = Store::new().await?;
    let lease = &store.json("lease grant 600")?[0]["id"];
    let lease = lease.as_str().context("an id is a string")?;
    store.text(&format!("put k é --lease {lease}"))?;
    store.client.put("l", [0xff].as_slice()).await?;
    let got = &store.json("get k z")?[0];
    assert_eq!((&got["kvs"][0]["key"], &got["kvs"][0]["value"]), (&json!("k"), &json!("é")));
    assert_eq!(got["kvs"][0]["lease"], lease);
    assert_eq!(got["kvs"][1]["value_b64"], "/w==");
    assert_eq!(got["kvs"][1]["value"], Value::Null);
    assert_eq!(store.json(&format!("lease timetolive {lease} --keys"))?[0]["keys"][0]["key"], "k");
    assert_eq!(store.json("lease list")?[0]["leases"], json!([lease]));

    let member = &store.json("member list")?[0]["members"][0]["id"];
    assert_eq!(&store.json("endpoint status")?[0][0]["leader"], member);
    assert_eq!(got["header"]["member_id"], *member);

    assert_eq!(store.json("put k 2 --prev-kv")?[0]["prev_kv"]["value"], "é");
    let txn = store.run("txn -o json", b"ver(\"k\") = \"2\"\n\nget k\ndel k --prev-kv\n\n\n")?;
    let txn: Value = serde_json::from_slice(&txn.stdout)?;
    assert_eq!(txn["succeeded"], true);
    assert_eq!(txn["responses"][0]["get"]["kvs"][0]["value"], "2");
    assert_eq!(txn["responses"][1]["del"]["deleted"], 1);
    assert_eq!(store.json("del l")?[0]["deleted"], 1);

    assert_eq!(store.failure("get k -o yaml")?.0, Some(4));
    assert_eq!(store.failure("get k -o json -w json")?.0, Some(1));
    assert_eq!(store.failure("defrag -w json -o json")?.0, Some(1));
    Ok(())
}

#[tokio::test]
async fn a_watch_has_a_line_of_json_for_each_event() -> Result<()> {
    let store = Store::new().await?;
    let revision = store.put(["k1", "k2"].map(str::to_owned)).await?;
    store.client.delete("k1").await?;
    let mut watch = kvctl(&store.cluster);
    watch.args(["watch", "--prefix", "k", "--rev", &revision.to_string(), "-o", "json"]);
    let events = Running::start(watch.stdin(Stdio::null()).stdout(Stdio::piped()))?.lines(3)?;
    let events = events.lines().map(serde_json::from_str::<Value>);
    let events: Vec<Value> = events.collect::<Result<_, _>>()?;
    let plain = |event: &Value| (event["type"].clone(), event["kv"]["key"].clone());
    let expected = [("PUT", "k1"), ("PUT", "k2"), ("DELETE", "k1")];
    let expected = expected.map(|(kind, key)| (json!(kind), json!(key)));
    assert_eq!(events.iter().map(plain).collect::<Vec<_>>(), expected);
    Ok(())
}

#[tokio::test]
async fn keys_are_listed_as_folders() -> Result<()> {
    let store = Store::new().await?;
    let many = (0..2500).map(|at| format!("/many/{at:04}"));
    let few = ["/a", "/few/x/1", "/few/x/2", "/few/y", "/z/1"].map(str::to_owned);
    store.put(many.chain(few)).await?;
    assert_eq!(store.text("ls")?, "/a\n/few/\n/many/\n/z/\n");
    assert_eq!(store.text("ls /few")?, "/few/x/\n/few/y\n");
    assert_eq!(store.json("ls /few/")?[0], json!({ "key": "/few/x/", "is_folder": true }));
    assert_eq!(store.text("ls /many")?.lines().count(), 2500);
    assert_eq!(store.text("ls --separator w few")?, "");
    assert_eq!(store.text("tree /few")?, "x/\n  1\n  2\ny\n");
    assert_eq!(store.text("tree --depth 1")?, "/a\n/few/\n/many/\n/z/\n");
    assert_eq!(store.json("tree /few")?.len(), 3);
    let total = 2500 * 11 + 3 + 9 + 9 + 7 + 5;
    let expected = format!("3\t25\t/few/\n2500\t27500\t/many/\n1\t5\t/z/\n2505\t{total}\ttotal\n");
    assert_eq!(store.text("du")?, expected);
    assert_eq!(store.text("du --depth 0 /few")?, "3\t25\t/few/\n");
    assert_eq!(store.json("du /z")?, [json!({ "folder": "/z/", "keys": 1, "bytes": 5 })]);
    assert_eq!(store.failure("ls --separator= a")?.0, Some(128));
    assert_eq!(store.failure("ls -w json")?.0, Some(4));
    Ok(())
}

#[tokio::test]
async fn history_has_every_revision_that_is_not_compacted() -> Result<()> {
    let store = Store::new().await?;
    let first = store.put(["k".to_owned()]).await?;
    store.client.put("k", "1\n2").await?;
    store.client.delete("k").await?;
    store.client.put("k", "3").await?;
    store.put((0..300).map(|at| format!("other{at}"))).await?;
    let changes = |found: Vec<Value>| {
        let change = |event: &Value| {
            let revision = event["kv"]["mod_revision"].as_i64().unwrap_or_default();
            (event["type"].as_str().unwrap_or_default().to_owned(), revision - first)
        };
        found.iter().map(change).collect::<Vec<_>>()
    };
    let (put, delete) = ("PUT".to_owned(), "DELETE".to_owned());
    let all = [(put.clone(), 0), (put.clone(), 1), (delete.clone(), 2), (put.clone(), 3)];
    assert_eq!(changes(store.json("history k")?), all);
    let title = |at, title| format!("revision {}: {title}\n", first + at);
    let [a, b] = [title(0, "created"), title(1, "version 2")];
    let [c, d] = [title(2, "deleted"), title(3, "created")];
    assert_eq!(store.text("history k")?, format!("{a}1\n{b}1\n2\n{c}{d}3\n"));
    let differences = store.text("history k --diff")?;
    assert!(differences.contains("\n 1\n+2\n"), "{differences}");

    // The key's last change is a deletion, and no later change tells the watch so.
    store.client.delete("k").await?;
    let deleted = changes(store.json("history k")?);
    assert_eq!(deleted.len(), 5);
    assert_eq!(deleted[4].0, delete);

    // Compaction keeps the value that the key had then.
    store.text(&format!("compaction {}", first + 1))?;
    assert_eq!(changes(store.json("history k")?), deleted[1..]);
    store.text(&format!("compaction {}", first + 4))?;
    assert_eq!(changes(store.json("history k")?), deleted[3..]);
    assert_eq!(store.text("history none")?, "");
    assert_eq!(store.failure("history k --diff -o json")?.0, Some(128));
    Ok(())
}

#[tokio::test]
async fn deleted_keys_come_back_and_others_stay() -> Result<()> {
    let store = Store::new().await?;
    let lease = async || Ok::<_, kvd_client::Error>(store.client.lease_grant(600, 0).await?.id);
    let (living, ended) = (lease().await?, lease().await?);
    for (key, lease) in [("/d/living", living), ("/d/ended", ended)] {
        store.client.commit(Txn::new().then(Op::put_with_lease(key, "1", lease))).await?;
    }
    let keys = (0..150).map(|at| format!("/d/{at:03}"));
    // Too large together for one transaction.
    for key in ["/d/large1", "/d/large2"] {
        store.client.put(key, vec![b'x'; 1_000_000]).await?;
    }
    let at = store.put(keys.chain(["/d", "/dx"].map(str::to_owned))).await?;
    store
        .client
        .delete_range(kvd_client::proto::etcdserverpb::DeleteRangeRequest {
            key: "/d".into(),
            range_end: "/e".into(),
            prev_kv: false,
        })
        .await?;
    store.client.lease_revoke(ended).await?;
    store.client.put("/d/000", "2").await?;
    store.client.put("/d/new", "2").await?;

    let diff = store.text(&format!("diff --from {at} /d/"))?;
    assert_eq!(diff.lines().count(), 155);
    assert!(diff.starts_with("changed /d/000\ndeleted /d/001\n"), "{diff}");
    assert!(diff.ends_with("deleted /d/living\ncreated /d/new\n"), "{diff}");
    assert_eq!(store.text(&format!("diff --from {at} --to {at}"))?, "");
    let one = json!({ "key": "/dx", "change": "deleted", "before": at, "after": null });
    assert_eq!(store.json(&format!("diff --from {at} /dx"))?, [one]);

    let dry = store.text(&format!("undelete /d/ --at {at} --dry-run"))?;
    assert!(dry.contains("would restore /d/001\n"), "{dry}");
    assert!(dry.ends_with("would restore 152 keys, skipped 1\n"), "{dry}");
    assert!(store.client.get("/d/001").await?.is_none());

    let expected = "skipped /d/ended: its lease has ended\nrestored 152 keys, skipped 1\n";
    assert_eq!(store.text(&format!("undelete /d/ --at {at}"))?, expected);
    let value = async |key: &'static str| {
        let kv = store.client.get(key).await?;
        Ok::<_, kvd_client::Error>(
            kv.map(|kv| (kv.value.len(), kv.value.first().copied(), kv.lease)),
        )
    };
    assert_eq!(value("/d/000").await?, Some((1, Some(b'2'), 0)));
    assert_eq!(value("/d/149").await?, Some((1, Some(b'1'), 0)));
    assert_eq!(value("/d/large2").await?, Some((1_000_000, Some(b'x'), 0)));
    assert_eq!(value("/d/living").await?, Some((1, Some(b'1'), living)));
    assert_eq!(value("/d").await?, None);
    assert_eq!(
        store.json(&format!("undelete /d --at {at}"))?,
        [json!({ "key": "/d", "result": "restored" })]
    );
    assert_eq!(value("/dx").await?, None);

    store.text(&format!("compaction {}", at + 1))?;
    let (_, error) = store.failure(&format!("undelete --prefix /d --at {at}"))?;
    assert!(error.contains(&format!("the oldest one that can be read is {}", at + 1)), "{error}");
    assert_eq!(store.failure(&format!("diff --from {at}"))?.1, error);
    Ok(())
}

#[tokio::test]
async fn programs_get_one_reading_of_top() -> Result<()> {
    let store = Store::new().await?;
    store.text("put a x")?;
    let top: Value = serde_json::from_str(&store.text("top --once -o json")?)?;
    let member = &top["members"][0];
    ensure!(top["leader"].is_string() && top["leader"] == member["id"], "{top}");
    ensure!(top["keys"] == 1 && top["revision"] == 2, "{top}");
    let numbers = ["puts_per_second", "reads_per_second", "watchers", "db_size", "db_size_quota"];
    ensure!(numbers.iter().all(|name| member[name].is_number()), "{top}");
    ensure!(member["part"] == "leader" && member["behind"] == 0, "{top}");
    Ok(())
}
