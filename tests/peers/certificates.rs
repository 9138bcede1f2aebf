//! Random chains and keys get the same verdict from kvd as from Go, in real handshakes between the two.
//!
//! The program in `certificates/` makes them. `KVD_RUNS=20000` tries more, and `KVD_SEED` others.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use anyhow::{Context as _, bail, ensure};
use kvd_kit::{programs, settings};
use kvd_tls::issue::{Order, self_signed};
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

    fn names_a_true_cause(&self, refusal: &str) -> bool {
        let causes = self.0["Causes"].as_array().into_iter().flatten();
        causes.filter_map(Value::as_str).any(|cause| refusal.contains(cause))
    }

    /// Go shows the chain. A client's chain also returns its warnings.
    async fn judge(&self, io: TcpStream, server: &Identity) -> anyhow::Result<Vec<Warning>> {
        let authorities = Some(self.source("Trusted"));
        if !self.is_client() {
            let settings = ClientSettings { authorities, ..ClientSettings::default() };
            return connect(settings, self.text("Host"), io).await.map(|()| Vec::new());
        }
        accept(
            server.clone(),
            Some(Clients { authorities, revoked: None, allowed: Allowed::All }),
            io,
        )
        .await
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
        connect(settings, "store.test", io).await
    }

    /// Returns whether the chain was accepted.
    async fn compare(&self, listener: &TcpListener, server: &Identity) -> anyhow::Result<bool> {
        let next = async || {
            let (io, _) = listener.accept().await?;
            io.set_nodelay(true).map(|()| io)
        };
        let judged = self.judge(next().await?, server).await;
        let shown = self.show(next().await?).await;
        let (refusal, plain_refusal) = (self.text("Refusal"), self.text("PlainRefusal"));
        ensure!(shown.is_ok() == refusal.is_empty(), "kvd shows it to Go: {shown:?}");
        match judged {
            Ok(_) if !plain_refusal.is_empty() => bail!("only kvd accepts it"),
            Ok(warnings) => {
                let warns =
                    warnings.iter().any(|warning| warning.fault.contains("Go programs refuse"));
                ensure!(
                    !self.is_client() || warns != refusal.is_empty(),
                    "kvd's warnings: {warnings:?}"
                );
                Ok(true)
            }
            Err(error) => {
                ensure!(!plain_refusal.is_empty(), "only kvd refuses it: {error}");
                ensure!(self.names_a_true_cause(&error.to_string()), "a false cause: {error}");
                Ok(false)
            }
        }
    }
}

async fn accept(
    identity: Identity,
    clients: Option<Clients>,
    io: TcpStream,
) -> anyhow::Result<Vec<Warning>> {
    let acceptor =
        Acceptor::new(ServerSettings { identity, clients, protocol: Protocol::default() })?;
    let accepted = acceptor.accept(io).await.map_err(|(refusal, _io)| refusal)?;
    talk(accepted.io).await.map(|()| accepted.warnings)
}

async fn connect(settings: ClientSettings, host: &str, io: TcpStream) -> anyhow::Result<()> {
    talk(Connector::new(settings)?.connect(host, io).await?).await
}

async fn talk(mut io: impl AsyncRead + AsyncWrite + Unpin) -> anyhow::Result<()> {
    io.write_u8(1).await?;
    io.flush().await?;
    io.read_u8().await?;
    Ok(())
}

#[tokio::test]
async fn chains_and_keys_get_the_verdict_of_go() -> anyhow::Result<()> {
    let (seed, count) = (settings::seed(), settings::runs(CHAINS));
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
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/peers/certificates"))
        .stdout(Stdio::piped())
        .spawn()?;
    let mut verdicts = [0, 0];
    for (at, line) in BufReader::new(go.stdout.take().context("its output")?).lines().enumerate() {
        let case = Case(serde_json::from_str(&line?)?);
        let compared = timeout(kvd_kit::wait::TIMEOUT, case.compare(&listener, &server)).await;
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
        verdicts.iter().all(|cases| cases * 5 > count),
        "too few are refused or accepted: {verdicts:?}"
    );
    Ok(())
}
