//! Distance between members: adds latency to what they send each other, in both directions.
//!
//! Bytes keep their order, and none waits for earlier ones. Timers have whole milliseconds, so the
//! latency can be up to one longer.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{self, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

/// Bytes that are read at once.
const PIECE_BYTES: usize = 64 * 1024;

/// Pieces in flight on one connection in one direction; more than any connection here needs.
const PIECES_MAX: usize = 4096;

/// Relays in front of members; dropping it stops them.
pub(crate) struct Distance {
    _until_dropped: oneshot::Sender<()>,
}

impl Distance {
    /// Puts a relay with this latency in front of each member, at the address in the same position.
    pub(crate) fn put(
        addresses: &[SocketAddr],
        members: &[SocketAddr],
        way: Duration,
    ) -> Result<Self> {
        let mut relays = Vec::new();
        for (address, member) in addresses.iter().zip(members) {
            let listener = TcpListener::bind(address)?;
            listener.set_nonblocking(true)?;
            relays.push((listener, *member));
        }
        let (until_dropped, dropped) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        // A separate thread, because a busy load generator must not add latency.
        let run = move || {
            runtime.block_on(async {
                for (listener, member) in relays {
                    tokio::spawn(relay(listener, member, way));
                }
                let _dropped = dropped.await;
            });
        };
        std::thread::Builder::new().name("distance".to_owned()).spawn(run).context("a thread")?;
        Ok(Self { _until_dropped: until_dropped })
    }
}

async fn relay(listener: TcpListener, member: SocketAddr, way: Duration) -> io::Result<()> {
    let listener = net::TcpListener::from_std(listener)?;
    loop {
        let (near, _) = listener.accept().await?;
        tokio::spawn(async move {
            let far = TcpStream::connect(member).await?;
            near.set_nodelay(true)?;
            far.set_nodelay(true)?;
            let ((from_near, to_near), (from_far, to_far)) = (near.into_split(), far.into_split());
            tokio::try_join!(carry(from_near, to_far, way), carry(from_far, to_near, way))
        });
    }
}

/// Copies bytes from one side to the other until either closes.
async fn carry(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, way: Duration) -> io::Result<()> {
    let (sent, mut under_way) = mpsc::channel::<(Instant, Vec<u8>)>(PIECES_MAX);
    let send = async move {
        let mut piece = vec![0; PIECE_BYTES];
        loop {
            let bytes = from.read(&mut piece).await?;
            let arrives = (Instant::now() + way, piece[..bytes].to_vec());
            if bytes == 0 || sent.send(arrives).await.is_err() {
                return Ok(());
            }
        }
    };
    let arrive = async move {
        while let Some((at, piece)) = under_way.recv().await {
            sleep_until(at).await;
            to.write_all(&piece).await?;
        }
        to.shutdown().await
    };
    tokio::try_join!(send, arrive).map(|((), ())| ())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_answer_takes_both_ways() {
        let member = net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let way = Duration::from_millis(20);
        let relays = kvd_cluster::free_addresses(1).unwrap();
        let _distance = Distance::put(&relays, &[member.local_addr().unwrap()], way).unwrap();
        let mut asker = TcpStream::connect(relays[0]).await.unwrap();
        let (mut asked, _) = member.accept().await.unwrap();
        let begun = Instant::now();
        let mut letter = [0; 4];
        asker.write_all(b"ping").await.unwrap();
        asked.read_exact(&mut letter).await.unwrap();
        assert!(begun.elapsed() >= way && &letter == b"ping");
        asked.write_all(b"pong").await.unwrap();
        asker.read_exact(&mut letter).await.unwrap();
        assert!(begun.elapsed() >= 2 * way && &letter == b"pong");
    }
}
