//! Forwards connections without reading them. An encrypted connection says which server it is for; if that is a
//! member's name, it goes to that member.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kvd_net::listen::limits::{ACCEPT_BACKOFF, CONNECTIONS_MAX};
use kvd_tls::Greeting;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::members::Members;

/// How long a client may take to say which server it wants.
const GREETING_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest such message. A longer one is passed on unread.
const GREETING_BYTES_MAX: usize = 16 << 10;

/// Serves clients for ever.
pub(super) async fn serve(listener: TcpListener, members: Arc<Members>) {
    let free = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok(permit) = Arc::clone(&free).acquire_owned().await else { return };
        match listener.accept().await {
            Ok((client, from)) => {
                let members = Arc::clone(&members);
                tokio::spawn(async move {
                    if let Err(error) = members.serve(client, from).await {
                        tracing::debug!(%error, %from, "connection ended");
                    }
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "accept failed");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

impl Members {
    async fn serve(&self, mut client: TcpStream, from: SocketAddr) -> io::Result<()> {
        client.set_nodelay(true)?;
        let mut read = Vec::new();
        let places = match self.asked_for(&mut client, &mut read).await? {
            Some(place) => vec![place],
            None => self.order(self.turn()),
        };
        for place in places {
            if let Some(mut member) = self.reach(place, self.endpoints[place].connect()).await {
                member.write_all(&read).await?;
                // The connection may last for months.
                drop(read);
                return copy_bidirectional(&mut client, &mut member).await.map(drop);
            }
        }
        tracing::warn!(%from, "no member accepts connections");
        Ok(())
    }

    /// Finds the member whose name the client asks for. The caller must pass on the bytes that this reads.
    async fn asked_for(
        &self,
        client: &mut TcpStream,
        read: &mut Vec<u8>,
    ) -> io::Result<Option<usize>> {
        if self.endpoints.iter().all(|endpoint| endpoint.name.is_none()) {
            return Ok(None);
        }
        let until = Instant::now() + GREETING_TIMEOUT;
        // Otherwise, it grows by a few bytes for each read.
        read.reserve(GREETING_BYTES_MAX);
        loop {
            match Greeting::read(read) {
                Greeting::For(name) => return Ok(self.named(&name)),
                Greeting::Incomplete if read.len() < GREETING_BYTES_MAX => {}
                _ => return Ok(None),
            }
            let more = tokio::time::timeout_at(until, client.read_buf(read)).await;
            // A client that says nothing gets any member.
            if more.unwrap_or(Ok(0))? == 0 {
                return Ok(None);
            }
        }
    }
}
