//! `top --by` and `console`, which read kvd's service `Insight`.

use std::convert::Infallible;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use kvd_client::{Client, Options};
use kvd_kit::cluster::Cluster;
use kvd_kit::running::{self, Running};
use kvd_kit::wait::{self, TIMEOUT};
use rustix::process::Signal;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tonic::Status;
use tonic::body::Body;
use tower::ServiceExt as _;

use crate::kvctl::support::{KVCTL, kvctl, patient, start, works};

/// A running `kvctl console`.
struct Console {
    process: Running,
    address: String,
    key: String,
}

impl Console {
    fn start(kvctl: &mut Command) -> Result<Self> {
        let mut process = Running::start(kvctl.arg("console").stdout(Stdio::piped()))?;
        let line = process.lines(1)?;
        let link = line.trim_end().strip_prefix("http://");
        let parts = link.and_then(|link| link.split_once("/console/#key="));
        let (address, key) = parts.with_context(|| format!("no link: {line}"))?;
        Ok(Self { address: address.to_owned(), key: key.to_owned(), process })
    }

    /// Sends a request with these lines of headers. A request with a body is a POST.
    fn send(&self, path: &str, headers: &str, body: &str) -> Result<TcpStream> {
        let method = if body.is_empty() { "GET" } else { "POST" };
        let (host, length) = (&self.address, body.len());
        let mut stream = TcpStream::connect(host)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let head = format!("{method} {path} HTTP/1.0\r\nhost: {host}\r\ncontent-length: {length}");
        stream.write_all(format!("{head}\r\n{headers}\r\n{body}").as_bytes())?;
        Ok(stream)
    }

    fn response(&self, path: &str, headers: &str, body: &str) -> Result<String> {
        let mut response = String::new();
        self.send(path, headers, body)?.read_to_string(&mut response)?;
        Ok(response)
    }

    fn key_header(&self) -> String {
        format!("kvd-console-key: {}\r\n", self.key)
    }

    /// Waits until the page of the key `k` has this text. A page gives up early on a busy machine.
    fn shows(&self, more_headers: &str, text: &str) -> Result<()> {
        wait::ok(&format!("the page shows {text}"), || {
            let page =
                self.response("/console/key?key=k", &(self.key_header() + more_headers), "")?;
            ensure!(page.contains(text), "{page}");
            Ok(())
        })
    }
}

fn at(endpoints: &str) -> Command {
    let mut command = patient(*KVCTL);
    command.args(["--endpoints", endpoints]);
    command
}

fn run(cluster: &Cluster, lines: &[&str]) -> Result<()> {
    lines.iter().try_for_each(|line| works(kvctl(cluster).args(line.split(' '))).map(drop))
}

/// The errors of a command that must fail and print nothing else.
fn refusal(command: &mut Command, line: &str) -> Result<String> {
    let output = running::output(command.args(line.split(' ')), b"")?;
    ensure!(!output.status.success() && output.stdout.is_empty(), "{line}: {output:?}");
    Ok(String::from_utf8(output.stderr)?)
}

/// A member with the key `k`, the user root, and the user bob, who may read nothing.
fn with_users() -> Result<Cluster> {
    let cluster = start(1)?;
    let users = ["user add root:root", "user add bob:bob", "user grant-role root root"];
    run(&cluster, &[&["put k precious"], &users[..], &["auth enable"]].concat())?;
    Ok(cluster)
}

/// Starts a proxy, and returns its URL. The path `/m/up` leads to the first member, `/m/down` to a member that is down, and
/// any other to a server without the called service.
fn proxy(runtime: &Runtime, cluster: &Cluster) -> Result<String> {
    let _inside = runtime.enter();
    let member = Client::lazy(Options::new(cluster.endpoints()))?;
    let forward = service_fn(move |request: Request<Incoming>| {
        let (channel, mut request) = (member.channel(), request.map(Body::new));
        async move {
            let mut response = Response::new(Body::empty());
            if let Some(path) = request.uri().path().strip_prefix("/m/up/") {
                *request.uri_mut() = format!("/{path}").parse().expect("it was a path");
                let forwarded = channel.oneshot(request).await;
                response = forwarded.unwrap_or_else(|it| Status::from_error(it.into()).into_http());
            } else if request.uri().path().starts_with("/m/down/") {
                *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
            } else {
                response = Status::unimplemented("unknown service").into_http();
            }
            Ok::<_, Infallible>(response)
        }
    });
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
    let url = format!("http://{}", listener.local_addr()?);
    runtime.spawn(async move {
        let http = http2::Builder::new(TokioExecutor::new());
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(http.serve_connection(TokioIo::new(stream), forward.clone()));
        }
    });
    Ok(url)
}

fn ranking(kvctl: &mut Command, by: &str) -> Result<Value> {
    Ok(serde_json::from_str(&works(kvctl.args(["top", "--by", by, "--over=1h", "-o", "json"]))?)?)
}

#[test]
fn top_names_the_busiest_client_and_needs_root() -> Result<()> {
    const NAME: &str = "a\x1b[2J\nforged";
    let cluster = with_users()?;
    let user = |name: &str| {
        let mut command = kvctl(&cluster);
        command.args(["--user", name, "--password", name]);
        command
    };
    works(user("root").args(["user", "add", &format!("{NAME}:{NAME}")]))?;
    works(user("root").args(["user", "grant-role", NAME, "root"]))?;
    let prefix = format!("/{NAME}/big/");
    works(user(NAME).args(["put", &format!("{prefix}1"), &"x".repeat(100_000)]))?;
    for _ in 0..10 {
        works(user(NAME).args(["get", "--prefix", &prefix]))?;
    }
    wait::ok("the reader is first", || {
        let top = ranking(&mut user("root"), "client")?;
        let first = &top["clients"][0];
        ensure!(first["client"]["user"] == NAME && first["prefix"] == prefix, "{top}");
        ensure!(first["usage"]["share"].as_f64() > Some(0.5), "{top}");
        Ok(())
    })?;
    for (by, start) in
        [("client", r"a\x1b[2J\nforged (127."), ("prefix", r"/a\x1b[2J\nforged/big/  ")]
    {
        let text = works(user("root").args(["top", "--by", by, "--over", "1h", "--limit", "1"]))?;
        ensure!(text.lines().nth(3).is_some_and(|row| row.starts_with(start)), "{text}");
        ensure!(!text.contains('\x1b') && !text.contains("\nforged"), "{text:?}");
    }
    wait::ok("the prefix has its size", || {
        let top = ranking(&mut user("root"), "prefix")?;
        let size = &top["prefixes"][0]["size"];
        ensure!(size["keys"] == 1 && size["live_bytes"].as_u64() >= Some(100_000), "{top}");
        Ok(())
    })?;
    assert!(refusal(&mut user("bob"), "top --by prefix")?.contains("with the role root"));
    assert!(refusal(&mut kvctl(&cluster), "top --by client")?.contains("--user"));
    Ok(())
}

#[test]
fn top_names_the_members_that_it_cannot_count() -> Result<()> {
    let mut cluster = start(3)?;
    let top = |cluster: &Cluster| works(kvctl(cluster).args(["top", "--by", "prefix"]));
    wait::until("all members answer", || Ok(!top(&cluster)?.contains("does not answer")))?;
    cluster.member(1).kill()?;
    cluster.member(2).kill()?;
    let text = top(&cluster)?;
    let is_missing = |name| text.contains(&format!("\n{name} does not answer, so its requests"));
    assert_eq!(["m0", "m1", "m2"].map(is_missing), [false, true, true], "{text}");
    Ok(())
}

#[test]
fn wrong_flags_and_other_servers_are_explained() -> Result<()> {
    let (runtime, cluster) = (Runtime::new()?, start(1)?);
    for (line, reason) in [
        ("top --by client --over 61m", "between 1s and 1h"),
        ("top --by client --over 999ms", "between 1s and 1h"),
        ("top --by client --limit 101", "1..=100"),
        ("top --over 1m", "--by"),
        ("top --by member", "client, prefix"),
        ("console --listen 0.0.0.0:0", "not a loopback address"),
    ] {
        let errors = refusal(&mut kvctl(&cluster), line)?;
        ensure!(errors.contains(reason), "{line}: {errors}");
    }
    let other = format!("{}/etcd", proxy(&runtime, &cluster)?);
    for line in ["top --by client", "top --by prefix", "console"] {
        let errors = refusal(&mut at(&other), line)?;
        ensure!(errors.contains("etcd or an older release of kvd"), "{line}: {errors}");
    }
    Ok(())
}

#[test]
fn the_console_shows_data_only_with_its_key_and_ends_with_a_signal() -> Result<()> {
    let cluster = start(1)?;
    run(&cluster, &["put k precious"])?;
    let consoles = [Console::start(&mut kvctl(&cluster))?, Console::start(&mut kvctl(&cluster))?];
    let [console, other] = &consoles;
    assert!(console.key.len() == 32 && u128::from_str_radix(&console.key, 16).is_ok());
    console.shows("", "precious")?;
    for headers in [String::new(), other.key_header()] {
        let page = console.response("/console/key?key=k", &headers, "")?;
        ensure!(page.contains("Open the link") && !page.contains("precious"), "{page}");
    }
    assert!(console.response("/", "", "")?.contains("location: /console/\r\n"));
    let taken = refusal(&mut kvctl(&cluster), &format!("console --listen {}", console.address))?;
    assert!(taken.contains("cannot listen on"), "{taken}");
    for (console, signal) in consoles.into_iter().zip([Signal::INT, Signal::TERM]) {
        console.process.signal(signal)?;
        let output = console.process.finish()?;
        ensure!(output.status.success() && output.stdout.is_empty(), "{output:?}");
    }
    Ok(())
}

#[test]
fn the_console_fails_over_and_needs_no_quorum() -> Result<()> {
    let mut cluster = start(3)?;
    run(&cluster, &["put k precious"])?;
    let console = Console::start(&mut at(&cluster.endpoints().join(",")))?;
    // Whichever member the console uses at first, one of the two rounds kills it.
    for survivor in [0, 1] {
        let endpoint = &cluster.endpoints()[survivor];
        works(at(endpoint).args(["get", "k"]))?;
        let others = || (0..3).filter(|at| *at != survivor);
        others().try_for_each(|at| cluster.member(at).kill())?;
        console.shows("", "precious")?;
        // It also starts without a quorum.
        Console::start(&mut at(&cluster.endpoints().join(",")))?.shows("", "precious")?;
        others().try_for_each(|at| cluster.member(at).spawn())?;
    }
    Ok(())
}

#[test]
fn the_console_follows_changes_through_a_proxy_with_paths() -> Result<()> {
    let (runtime, cluster) = (Runtime::new()?, start(1)?);
    run(&cluster, &["put k precious"])?;
    let proxy = proxy(&runtime, &cluster)?;
    let console = Console::start(&mut at(&format!("{proxy}/m/down,{proxy}/m/up")))?;
    console.shows("", "precious")?;
    let changes = console.send("/console/changes?prefix=k&from=2", &console.key_header(), "")?;
    let mut lines = BufReader::new(changes).lines().map_while(Result::ok);
    ensure!(lines.any(|line| line.contains("precious")), "the past change is missing");
    run(&cluster, &["put k newer"])?;
    ensure!(lines.any(|line| line.contains("newer")), "the new change is missing");
    Ok(())
}

#[test]
fn the_console_lends_its_user_to_viewers_without_a_login() -> Result<()> {
    let cluster = with_users()?;
    assert!(refusal(&mut kvctl(&cluster), "console --user root:wrong")?.contains("password"));
    Console::start(&mut kvctl(&cluster))?.shows("", "type=\"password\"")?;

    let console = Console::start(kvctl(&cluster).arg("--user=root:root"))?;
    console.shows("", "precious")?;
    let token = wait::ok("bob logs in", || {
        let login = "name=bob&password=bob";
        let response = console.response("/console/login", &console.key_header(), login)?;
        ensure!(response.starts_with("HTTP/1.0 200"), "{response}");
        Ok(response.lines().last().unwrap_or_default().to_owned())
    })?;
    console.shows(&format!("authorization: Bearer {token}\r\n"), "lacks the permission")?;
    console.shows("authorization: Bearer expired\r\n", "type=\"password\"")?;

    // A new password invalidates the user's tokens, even if it is the same.
    let mut passwd = kvctl(&cluster);
    passwd.args(["--user=root:root", "user", "passwd", "root", "--interactive=false"]);
    ensure!(running::output(&mut passwd, b"root\n")?.status.success());
    console.shows("", "precious")
}
