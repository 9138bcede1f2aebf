//! Tokens: on streams, and when their user changes.

use std::io::Write as _;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use jsonwebtoken::{EncodingKey, Header};
use kvd_client::{Client, Options, Update, WatchAnswer};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::programs;
use kvd_kit::wait::{self, TIMEOUT};
use kvd_proto::etcdserverpb as pb;
use kvd_tests::auth::{guarded, kvctl};
use kvd_tests::http;
use pb::lease_client::LeaseClient;
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Streaming};

const INVALID: &str = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
const OLD: &str = "etcdserver: revision of auth store is old";
const SECRET: &str = "0123456789";

/// One member with the users of [`guarded`].
struct Member {
    cluster: Cluster,
    folder: TempDir,
}

impl Member {
    /// `SECRET` in the flag stands for a file with [`SECRET`].
    fn start(flag: &str) -> anyhow::Result<Self> {
        let folder = tempfile::tempdir()?;
        let secret = folder.path().join("secret");
        std::fs::write(&secret, SECRET)?;
        let flags = [flag.replace("SECRET", &secret.to_string_lossy()), "--bcrypt-cost=4".into()];
        let cluster = Cluster::start_in_memory(&Program::kvd()?, 1, &flags)?;
        guarded(&cluster)?;
        Ok(Self { cluster, folder })
    }

    fn with_jwt() -> anyhow::Result<Self> {
        Self::start("--auth-token=jwt,sign-method=HS256,priv-key=SECRET")
    }

    fn url(&self) -> String {
        self.cluster.endpoints().remove(0)
    }

    fn root(&self, command: &str) -> anyhow::Result<()> {
        let (succeeded, text) = kvctl(&[self.url()], &format!("--user root:r {command}"))?;
        ensure!(succeeded, "{command}: {text}");
        Ok(())
    }

    fn log_in(&self, name: &str, password: &str) -> anyhow::Result<String> {
        let body = json!({ "name": name, "password": password }).to_string();
        let answer = http::ask(&self.url(), "POST", "/v3/auth/authenticate", &body)?;
        let answer: Value = serde_json::from_str(&answer.body)?;
        Ok(answer["token"].as_str().with_context(|| answer.to_string())?.to_owned())
    }

    fn ask(&self, token: &str, path: &str, body: Value) -> anyhow::Result<String> {
        let headers = [("Authorization", token)];
        Ok(http::ask_with(&self.url(), "POST", path, &headers, &body.to_string())?.body)
    }

    /// Makes alice's tokens invalid, but lets her log in again.
    fn set_the_same_password(&self) -> anyhow::Result<()> {
        let change = json!({ "name": "alice", "password": "a" });
        let said = self.ask(&self.log_in("root", "r")?, "/v3/auth/user/changepw", change)?;
        ensure!(said.contains("header"), "{said}");
        Ok(())
    }

    async fn channel(&self) -> anyhow::Result<Channel> {
        Ok(Channel::from_shared(self.url())?.timeout(TIMEOUT).connect().await?)
    }
}

/// Both directions of a stream with one token.
struct Stream<Q, A>(mpsc::Sender<Q>, Streaming<A>);

fn requests<Q>(token: &str) -> anyhow::Result<(mpsc::Sender<Q>, Request<ReceiverStream<Q>>)> {
    let (sender, queue) = mpsc::channel(1);
    let mut request = Request::new(ReceiverStream::new(queue));
    request.metadata_mut().insert("token", token.parse()?);
    Ok((sender, request))
}

fn of_a() -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: "a".into(), ..Default::default() }
}

impl Stream<pb::WatchRequest, pb::WatchResponse> {
    async fn of_watches(member: &Member, token: &str) -> anyhow::Result<Self> {
        let (sender, request) = requests(token)?;
        let responses = WatchClient::new(member.channel().await?).watch(request).await?;
        Ok(Self(sender, responses.into_inner()))
    }

    /// Creates a watch. Returns why it was refused, or nothing.
    async fn create(&mut self) -> anyhow::Result<String> {
        let request_union = Some(RequestUnion::CreateRequest(of_a()));
        self.0.send(pb::WatchRequest { request_union }).await?;
        let response = timeout(TIMEOUT, self.1.message()).await??.context("a response")?;
        ensure!(response.created && response.canceled == (response.watch_id == -1), "{response:?}");
        Ok(response.cancel_reason)
    }
}

impl Stream<pb::LeaseKeepAliveRequest, pb::LeaseKeepAliveResponse> {
    async fn of_renewals(member: &Member, token: &str) -> anyhow::Result<Self> {
        let (sender, request) = requests(token)?;
        let responses = LeaseClient::new(member.channel().await?).lease_keep_alive(request).await?;
        Ok(Self(sender, responses.into_inner()))
    }

    async fn renew(&mut self) -> anyhow::Result<Code> {
        self.0.send(pb::LeaseKeepAliveRequest { id: 1 }).await?;
        Ok(timeout(TIMEOUT, self.1.message())
            .await?
            .map_or_else(|status| status.code(), |_renewed| Code::Ok))
    }
}

#[tokio::test]
async fn a_new_password_stops_new_watches_and_renewals_on_old_streams() -> anyhow::Result<()> {
    for (member, reason, code) in [
        (Member::start("--auth-token=simple")?, INVALID, Code::Unauthenticated),
        (Member::with_jwt()?, OLD, Code::InvalidArgument),
    ] {
        let token = member.log_in("alice", "a")?;
        let mut watches = Stream::of_watches(&member, &token).await?;
        let mut renewals = Stream::of_renewals(&member, &token).await?;
        ensure!(watches.create().await?.is_empty() && renewals.renew().await? == Code::Ok);
        member.set_the_same_password()?;
        let refused = watches.create().await?;
        ensure!(refused.ends_with(reason), "{refused:?}");
        ensure!(renewals.renew().await? == code);
        member.root("put a 2")?;
        let response = timeout(TIMEOUT, watches.1.message()).await??.context("a response")?;
        ensure!(response.events.len() == 1, "as in etcd, the old watch goes on: {response:?}");
    }
    Ok(())
}

#[tokio::test]
async fn streams_extend_their_token_and_say_when_it_has_expired() -> anyhow::Result<()> {
    let member = Member::start("--auth-token-ttl=4")?;
    let unused = member.log_in("alice", "a")?;
    let mut watches = Stream::of_watches(&member, &member.log_in("alice", "a")?).await?;
    let mut renewals = Stream::of_renewals(&member, &member.log_in("alice", "a")?).await?;
    let begin = Instant::now();
    while begin.elapsed() < Duration::from_secs(5) {
        wait::let_pass(Duration::from_millis(100));
        ensure!(watches.create().await?.is_empty() && renewals.renew().await? == Code::Ok);
    }
    let mut late = Stream::of_watches(&member, &unused).await?;
    ensure!(late.create().await? == INVALID && late.create().await? == INVALID);
    Ok(())
}

#[tokio::test]
async fn the_client_logs_in_again_for_watches_and_renewals() -> anyhow::Result<()> {
    let member = Member::start("--auth-token=simple")?;
    let alice = Client::lazy(Options::new([member.url()]).user("alice", "a"))?;
    let mut old = alice.watch(of_a()).await?;
    let mut keeper = alice.lease_keeper(alice.lease_grant(6, 0).await?.id);
    keeper.renewed().await?.context("the lease lives")?;
    member.set_the_same_password()?;
    keeper.renewed().await?.context("the lease lives on")?;
    let mut new = alice.watch(of_a()).await?;
    member.root("put a 2")?;
    for watch in [&mut old, &mut new] {
        let mut next =
            async || anyhow::Ok(timeout(TIMEOUT, watch.next()).await?.context("an update")??);
        while !matches!(next().await?, Update::Events { .. }) {}
    }
    member.set_the_same_password()?;
    let first = alice.watch_stream(of_a()).await?.next().await?;
    ensure!(matches!(first, Some(WatchAnswer::Created(_))), "{first:?}");
    Ok(())
}

#[test]
fn kvctl_logs_in_again_for_a_later_watch() -> anyhow::Result<()> {
    let member = Member::start("--auth-token=simple")?;
    let output = member.folder.path().join("output");
    let mut command = programs::command(programs::kvctl()?);
    command.args(["--endpoints", &member.url(), "--user=alice:a", "watch", "-i"]);
    command.stderr(Stdio::null());
    let mut kvctl =
        command.stdin(Stdio::piped()).stdout(std::fs::File::create(&output)?).spawn()?;
    let mut input = kvctl.stdin.take().context("stdin")?;
    let has = |event: &str, count: usize| {
        wait::until(event, || Ok(std::fs::read_to_string(&output)?.matches(event).count() == count))
    };
    writeln!(input, "watch a --rev=1")?;
    has("a\n1\n", 1)?;
    member.set_the_same_password()?;
    writeln!(input, "watch a --rev=1")?;
    has("a\n1\n", 2)?;
    member.root("put a 2")?;
    has("a\n2\n", 2)?;
    drop(input);
    kvctl.wait()?;
    Ok(())
}

#[tokio::test]
async fn a_token_never_belongs_to_a_later_user_of_its_name() -> anyhow::Result<()> {
    for member in [Member::start("--auth-token=simple")?, Member::with_jwt()?] {
        member.root("user add admin:first")?;
        member.root("user grant-role admin root")?;
        let token = member.log_in("admin", "first")?;
        // This call begins while its token is valid, and its message comes later.
        let (sender, request) = requests(&token)?;
        let mut grpc = tonic::client::Grpc::new(member.channel().await?);
        grpc.ready().await?;
        let codec = tonic_prost::ProstCodec::<_, pb::PutResponse>::default();
        let path = "/etcdserverpb.KV/Put".try_into()?;
        let put = tokio::spawn(async move { grpc.client_streaming(request, path, codec).await });
        ensure!(Stream::of_watches(&member, &token).await?.create().await?.is_empty());
        member.root("role add another")?;
        ensure!(member.ask(&token, "/v3/auth/user/list", json!({}))?.contains("alice"));
        for command in ["user delete admin", "user add admin:second", "user grant-role admin root"]
        {
            member.root(command)?;
        }
        for (path, body) in [("user/list", json!({})), ("role/add", json!({ "name": "x" }))] {
            let said = member.ask(&token, &format!("/v3/auth/{path}"), body)?;
            ensure!(said.contains(OLD) || said.contains("invalid auth token"), "{path}: {said}");
        }
        sender.send(pb::PutRequest { key: "late".into(), ..Default::default() }).await?;
        drop(sender);
        let refused = put.await?.err().context("the late put is refused")?;
        ensure!(refused.message() == OLD || refused.code() == Code::Unauthenticated, "{refused}");
    }
    Ok(())
}

#[test]
fn a_jwt_from_a_future_revision_is_refused() -> anyhow::Result<()> {
    let member = Member::with_jwt()?;
    let status: Value = serde_json::from_str(&member.ask("", "/v3/auth/status", json!({}))?)?;
    let now: u64 = status["authRevision"].as_str().context("a revision")?.parse()?;
    let key = EncodingKey::from_secret(SECRET.as_bytes());
    for revision in [now, now + 1, u64::MAX] {
        let claims = json!({ "username": "root", "revision": revision });
        let token = jsonwebtoken::encode(&Header::default(), &claims, &key)?;
        for path in ["/v3/kv/range", "/v3/kv/put", "/v3/auth/user/list"] {
            let said = member.ask(&token, path, json!({ "key": "YQ==" }))?;
            ensure!(said.contains(if revision == now { "header" } else { OLD }), "{path}: {said}");
        }
    }
    Ok(())
}

#[test]
fn a_password_from_etcd_may_be_longer_than_72_bytes() -> anyhow::Result<()> {
    let member = Member::start("--auth-token=simple")?;
    let long = "0123456789ab".repeat(8);
    // The same hash as etcd 3.4 stores for the long password.
    member.root(&format!("user add old:{}", &long[..72]))?;
    member.log_in("old", &long)?;
    ensure!(member.log_in("old", &long[..71]).is_err());
    ensure!(member.log_in(&"old".repeat(10_000), &long).is_err());
    Ok(())
}

#[test]
fn a_password_may_be_changed_by_its_hash() -> anyhow::Result<()> {
    let member = Member::start("--auth-token=simple")?;
    let token = member.log_in("root", "r")?;
    // The hash of `secret`, and a text that is no hash; both in base64.
    for (hash, expected) in [
        (
            "JDJhJDA0JGFiY2RlZmdoaWprbG1ub3BxcnN0dXUycjlPZkpuZkNzZG5lQVhBR0huUzRVcEZGUDhXSXJX",
            "header",
        ),
        ("YQ==", "no bcrypt hash"),
    ] {
        let change = json!({ "name": "alice", "hashedPassword": hash });
        let said = member.ask(&token, "/v3/auth/user/changepw", change)?;
        ensure!(said.contains(expected), "{said}");
    }
    ensure!(member.log_in("alice", "").is_err() && member.log_in("alice", "a").is_err());
    member.log_in("alice", "secret").map(drop)
}
