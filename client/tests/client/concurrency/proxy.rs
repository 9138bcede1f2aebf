//! A proxy to a server that can hold back responses and cut connections.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::Result;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Forwards connections until dropped.
pub(crate) struct Proxy {
    pub(crate) address: SocketAddr,
    faults: watch::Sender<Faults>,
    _tasks: JoinSet<()>,
}

#[derive(Clone, Copy, Default)]
struct Faults {
    /// Whether data from the server is held back.
    is_mute: bool,
    /// Whether data to the server is held back.
    is_dead: bool,
    /// How often all connections were cut.
    cuts: u32,
}

impl Proxy {
    pub(crate) async fn start(server: String) -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let (faults, watched) = watch::channel(Faults::default());
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                let (server, watched) = (server.clone(), watched.clone());
                connections.spawn(async move {
                    // A failed connection is handled by the client under test.
                    let _ended = forward(client, &server, watched).await;
                });
            }
        });
        Ok(Self { address, faults, _tasks: tasks })
    }

    /// Requests still arrive, but responses do not.
    pub(crate) fn mute(&self) {
        self.faults.send_modify(|faults| faults.is_mute = true);
    }

    /// Drops all data in both directions without closing the connections.
    pub(crate) fn kill(&self) {
        self.faults.send_modify(|faults| (faults.is_mute, faults.is_dead) = (true, true));
    }

    /// Cuts all connections; new ones work.
    pub(crate) fn cut(&self) {
        self.faults
            .send_modify(|faults| *faults = Faults { cuts: faults.cuts + 1, ..Faults::default() });
    }
}

async fn forward(
    mut client: TcpStream,
    server: &str,
    mut watched: watch::Receiver<Faults>,
) -> Result<()> {
    let mut server = TcpStream::connect(server).await?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let cuts = watched.borrow().cuts;
    tokio::select! {
        there = pass(&mut from_client, &mut to_server, watched.clone(), |faults| !faults.is_dead) => there?,
        back = pass(&mut from_server, &mut to_client, watched.clone(), |faults| !faults.is_mute) => back?,
        cut = watched.wait_for(|faults| faults.cuts > cuts) => drop(cut?),
    }
    Ok(())
}

/// Forwards data, unless it is held back.
async fn pass(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    mut watched: watch::Receiver<Faults>,
    may: fn(&Faults) -> bool,
) -> Result<()> {
    let mut buffer = [0; 4096];
    loop {
        let length = from.read(&mut buffer).await?;
        watched.wait_for(may).await?;
        if length == 0 {
            return Ok(());
        }
        to.write_all(&buffer[..length]).await?;
    }
}
