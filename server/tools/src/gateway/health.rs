//! Asks members whether they can serve. One that is frozen or has lost the others still accepts connections.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use futures_util::future::join_all;
use http::Request;
use http::header::HOST;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use kvd_config::Url;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::members::Members;

/// The interval between two health checks, and the time that a member has to respond.
const INTERVAL: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(1);

/// Asks all members again and again.
pub(super) async fn follow(members: Arc<Members>, port: u16) {
    let members = &members;
    let follow_one = |place: usize| async move {
        let address = Url { port, ..members.endpoints[place].url.clone() }.address();
        loop {
            let asked = timeout(TIMEOUT, ask(&address)).await;
            members.note_health(place, asked.unwrap_or_else(|elapsed| Err(elapsed.into())));
            sleep(INTERVAL).await;
        }
    };
    join_all((0..members.endpoints.len()).map(follow_one)).await;
}

async fn ask(address: &str) -> anyhow::Result<()> {
    let io = TokioIo::new(TcpStream::connect(address).await?);
    let (mut sender, connection) = http1::handshake(io).await?;
    // It ends with the sender.
    tokio::spawn(connection);
    let request = Request::get("/role/voter").header(HOST, address).body(Body::empty())?;
    let status = sender.send_request(request).await?.status();
    anyhow::ensure!(status.is_success(), "{status}");
    Ok(())
}
