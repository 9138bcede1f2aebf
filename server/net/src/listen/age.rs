//! The life of a connection: it ends when the client leaves, when the member stops or dismisses it, or when it is old.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use rand::RngExt as _;

use crate::shutdown::Shutdown;
use crate::transport::BoxFuture;

/// Is called for each new connection. When its future returns, the client is asked to use another connection.
pub type Dismissal = Arc<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

/// How old connections may become. A balancer chooses a member only for a new connection, so without a limit, a member
/// that was away gets no load back.
#[derive(Clone, Copy, Debug, Default)]
pub struct Age {
    /// Then the client is asked to send new requests on another connection; `None` for never.
    pub max: Option<Duration>,
    /// After this additional time, streams that still run are cut off; `None` for never.
    pub grace: Option<Duration>,
}

impl Age {
    /// Serves a connection to its end. `end` makes it end after the running requests.
    pub(super) async fn limit<E, C: Future<Output = Result<(), E>>>(
        self,
        mut connection: Pin<&mut C>,
        end: fn(Pin<&mut C>),
        shutdown: &Shutdown,
        dismissal: Option<&Dismissal>,
    ) -> Result<(), E> {
        let is_old = tokio::select! {
            // The connection is polled first, so that it reads a request that has arrived. If it had read nothing, the
            // end would close it without an answer.
            biased;
            ended = connection.as_mut() => return ended,
            () = shutdown.begun() => false,
            Some(()) = OptionFuture::from(dismissal.map(|it| it())) => false,
            () = after(self.max.map(varied)) => true,
        };
        // For HTTP/2, this sends GOAWAY: running requests continue, and the client sends new ones elsewhere.
        end(connection.as_mut());
        tokio::select! {
            ended = connection => ended,
            () = after(self.grace.filter(|_| is_old)) => Ok(()),
        }
    }
}

/// A tenth more or less, so that clients that connected together do not return together.
fn varied(age: Duration) -> Duration {
    age.mul_f64(rand::rng().random_range(0.9..1.1))
}

async fn after(time: Option<Duration>) {
    match time {
        Some(time) => tokio::time::sleep(time).await,
        None => std::future::pending().await,
    }
}
