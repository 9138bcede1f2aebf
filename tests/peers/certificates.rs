//! Random chains and keys get the same verdict from kvd as from Go, in real handshakes between the two.
//!
//! So do chains with changed bytes, except that kvd may refuse more of them. The user must be the same, too, and kvd
//! must not need much more CPU time.
//!
//! The program in `certificates/` makes them. `KVD_RUNS=20000` tries more, and `KVD_SEED` others.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use kvd_kit::{programs, settings};
use kvd_tls::issue::{Order, self_signed};
use kvd_tls::testing::cpu_time;
use kvd_tls::{
    Acceptor, Allowed, ClientSettings, Clients, Connector, Identity, Protocol, ServerSettings,
    Source, Warning,
};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

/// Chains in a default run.
const CHAINS: u64 = 400;
const CHANGED_CHAINS: u64 = 800;

/// kvd may take this multiple of Go's CPU time, and this much more. That is generous, because the tested build is not
/// optimised, and Go may refuse a chain while it parses where kvd checks 100 signatures.
const TIME_FACTOR: u32 = 10;
const TIME_ALLOWANCE: Duration = Duration::from_secs(2);

/// Parts of Go's errors for the documented warnings that it finds only after it has parsed a chain.
const LATE_ODDITIES: [&str; 3] = ["cannot parse", "cannot be matched", "failed to parse"];

/// The facts about a chain that kvd has accepted.
#[derive(Debug)]
struct Admitted {
    user: String,
    /// Only a server gets them.
    warnings: Vec<Warning>,
}

impl Admitted {
    fn warns_of_go(&self) -> bool {
        self.warnings.iter().any(|warning| warning.fault.contains("Go programs refuse"))
    }
}

/// One line of the program's output.
struct Case(Value);

impl Case {
    fn text(&self, field: &str) -> &str {
        self.0[field].as_str().unwrap_or_default()
    }

    fn source(&self, field: &str) -> Source {
        Source::Text(self.text(field).as_bytes().into())
    }

    fn is_client(&self) -> bool {
        self.0["IsClient"] == true
    }

    fn is_readable(&self) -> bool {
        self.0["IsReadable"] == true
    }

    fn names_a_true_cause(&self, refusal: &str) -> bool {
        let causes = self.0["Causes"].as_array().into_iter().flatten();
        causes.filter_map(Value::as_str).any(|cause| refusal.contains(cause))
    }

    /// Go shows the chain. The outer error means that kvd differs from Go in the user or the time.
    async fn judge(
        &self,
        io: TcpStream,
        server: &Identity,
    ) -> anyhow::Result<anyhow::Result<Admitted>> {
        // The runtime of the test has only this thread.
        let (authorities, before) = (Some(self.source("Trusted")), cpu_time());
        let judged = if self.is_client() {
            let clients = Clients { authorities, revoked: None, allowed: Allowed::All };
            accept(server.clone(), Some(clients), io).await
        } else {
            let settings = ClientSettings { authorities, ..ClientSettings::default() };
            connect(settings, self.text("Host"), io).await
        };
        let used = cpu_time() - before;
        let go = Duration::from_nanos(self.0["Nanoseconds"].as_u64().context("Go's time")?);
        ensure!(used < go * TIME_FACTOR + TIME_ALLOWANCE, "kvd takes {used:?}, and Go {go:?}");
        if let Ok(Admitted { user, .. }) = &judged {
            ensure!(!self.is_readable() || user == self.text("User"), "kvd's user is {user:?}");
        }
        Ok(judged)
    }

    /// Go judges the chain.
    async fn show(&self, io: TcpStream) -> anyhow::Result<()> {
        let identity = Identity { certificate: self.source("Chain"), key: self.source("Key") };
        if !self.is_client() {
            return accept(identity, None, io).await.map(drop);
        }
        let settings = ClientSettings {
            identity: Some(identity),
            skips_verification: true,
            ..ClientSettings::default()
        };
        connect(settings, "store.test", io).await.map(drop)
    }

    /// Returns whether the chain was accepted.
    async fn compare(&self, listener: &TcpListener, server: &Identity) -> anyhow::Result<bool> {
        let judged = self.judge(next(listener).await?, server).await?;
        let shown = self.show(next(listener).await?).await;
        let (refusal, plain_refusal) = (self.text("Refusal"), self.text("PlainRefusal"));
        ensure!(shown.is_ok() == refusal.is_empty(), "kvd shows it to Go: {shown:?}");
        match judged {
            Ok(_) if !plain_refusal.is_empty() => bail!("only kvd accepts it"),
            Ok(admitted) => {
                let is_right = !self.is_client() || admitted.warns_of_go() != refusal.is_empty();
                ensure!(is_right, "kvd's warnings: {admitted:?}");
                Ok(true)
            }
            Err(error) => {
                ensure!(!plain_refusal.is_empty(), "only kvd refuses it: {error}");
                ensure!(self.names_a_true_cause(&error.to_string()), "a false cause: {error}");
                Ok(false)
            }
        }
    }

    /// The same for a chain with changed bytes.
    async fn compare_changed(
        &self,
        listener: &TcpListener,
        server: &Identity,
    ) -> anyhow::Result<bool> {
        let Ok(admitted) = self.judge(next(listener).await?, server).await? else {
            return Ok(false);
        };
        let refusal = self.text("Refusal");
        let is_odd = !self.is_readable() || LATE_ODDITIES.iter().any(|part| refusal.contains(part));
        let is_excused = is_odd && (admitted.warns_of_go() || !self.is_client());
        ensure!(refusal.is_empty() || is_excused, "only kvd accepts it: {admitted:?}");
        Ok(true)
    }
}

async fn next(listener: &TcpListener) -> std::io::Result<TcpStream> {
    let (io, _) = listener.accept().await?;
    io.set_nodelay(true).map(|()| io)
}

async fn accept(
    identity: Identity,
    clients: Option<Clients>,
    io: TcpStream,
) -> anyhow::Result<Admitted> {
    let acceptor =
        Acceptor::new(ServerSettings { identity, clients, protocol: Protocol::default() })?;
    let accepted = acceptor.accept(io).await.map_err(|(refusal, _io)| refusal)?;
    let user = accepted.client.map(|client| client.common_name).unwrap_or_default();
    talk(accepted.io).await.map(|()| Admitted { user, warnings: accepted.warnings })
}

async fn connect(settings: ClientSettings, host: &str, io: TcpStream) -> anyhow::Result<Admitted> {
    let io = Connector::new(settings)?.connect(host, io).await?;
    let user = io.server().into_iter().next().context("the server's certificate")?.common_name;
    talk(io).await.map(|()| Admitted { user, warnings: Vec::new() })
}

async fn talk(mut io: impl AsyncRead + AsyncWrite + Unpin) -> anyhow::Result<()> {
    io.write_u8(1).await?;
    io.flush().await?;
    io.read_u8().await?;
    Ok(())
}

#[tokio::test]
async fn chains_and_keys_get_the_verdict_of_go() -> anyhow::Result<()> {
    compare_all(CHAINS, None, Case::compare).await
}

#[tokio::test]
async fn changed_chains_get_the_user_and_about_the_time_of_go() -> anyhow::Result<()> {
    compare_all(CHANGED_CHAINS, Some("changed"), Case::compare_changed).await
}

/// Runs the program with this further argument, and compares each of its cases.
async fn compare_all(
    usual: u64,
    argument: Option<&str>,
    compare: impl AsyncFn(&Case, &TcpListener, &Identity) -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let (seed, count) = (settings::seed(), settings::runs(usual));
    let own = self_signed(&Order { days: 0..1, ..Order::default() })?;
    let [certificate, key] =
        [own.certificate, own.key].map(|text| Source::Text(text.as_bytes().into()));
    let server = Identity { certificate, key };
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let mut go = programs::command(programs::find("go")?);
    go.args([
        "run",
        ".",
        &seed.to_string(),
        &count.to_string(),
        &listener.local_addr()?.to_string(),
    ]);
    // If the test ends early, the program ends at its next line or connection.
    let mut go = go
        .args(argument)
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/peers/certificates"))
        .stdout(Stdio::piped())
        .spawn()?;
    let mut verdicts = [0, 0];
    for (at, line) in BufReader::new(go.stdout.take().context("its output")?).lines().enumerate() {
        let case = Case(serde_json::from_str(&line?)?);
        let compared = timeout(kvd_kit::wait::TIMEOUT, compare(&case, &listener, &server)).await;
        let is_accepted = compared.context("a handshake hangs").flatten();
        verdicts[usize::from(
            is_accepted.with_context(|| format!("KVD_SEED={seed}, chain {at}: {:#}", case.0))?,
        )] += 1;
    }
    ensure!(
        go.wait()?.success() && verdicts[0] + verdicts[1] == count,
        "KVD_SEED={seed}: the program failed"
    );
    ensure!(
        verdicts.iter().all(|cases| cases * 8 > count),
        "too few are refused or accepted: {verdicts:?}"
    );
    Ok(())
}
