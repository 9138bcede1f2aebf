//! `top --by`: the clients, prefixes or keys that cause the load of a cluster, from the accounts that kvd's members keep.

mod json;
mod ranking;
mod text;

use std::time::Duration;

use clap::ValueEnum;
use futures_util::future::OptionFuture;
use futures_util::stream::{once, unfold};
use futures_util::{Stream, StreamExt as _};
use kvd_client::proto::insight::{LoadRequest, SizesRequest};
use kvd_client::{Client, Error, EtcdError};
use tokio::time::sleep;

use self::ranking::Ranking;
use super::lines::{self, Line, Tone, line};
use crate::failure::Failure;
use crate::global::{Global, bounded};
use crate::inspect::insight;
use crate::output::{Format, own_json};

/// The longest time that members keep accounts of.
const OVER_MAX: Duration = Duration::from_secs(3600);
/// The most clients, and the most prefixes, whose load a member tells.
pub(super) const LOADS_MAX: u32 = 100;
/// The most prefixes whose sizes a member tells.
const SIZES_MAX: u32 = 1000;

/// The subject of a ranking.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum By {
    Client,
    Prefix,
    Key,
}

/// Asks for a ranking.
pub(super) struct Reader {
    client: Client,
    by: By,
    seconds: u32,
    limit: usize,
}

impl Reader {
    pub(super) fn new(global: &Global, by: By, over: &str, limit: u32) -> Result<Self, Failure> {
        let over = bounded(over)?;
        let seconds = u32::try_from(over.as_secs()).ok().filter(|it| *it > 0 && over <= OVER_MAX);
        let seconds =
            seconds.ok_or_else(|| Failure::bad_args("--over must be between 1s and 1h"))?;
        Ok(Self { client: insight::client(global)?, by, seconds, limit: limit as usize })
    }

    pub(super) async fn read(&self) -> Result<Ranking, Failure> {
        // More than are shown, because a busy prefix may be small, and a large one may be almost idle.
        let load =
            self.client.load(LoadRequest { seconds: self.seconds, limit: LOADS_MAX, at_ms: 0 });
        let sizes = SizesRequest { limit: SIZES_MAX };
        let sizes = OptionFuture::from((self.by == By::Prefix).then(|| self.client.sizes(sizes)));
        let (load, sizes) = tokio::join!(load, sizes);
        let load = load.map_err(failure)?;
        Ok(match sizes {
            None if self.by == By::Key => Ranking::of_keys(load, self.limit),
            None => Ranking::of_clients(load, self.limit),
            Some(sizes) => {
                Ranking::of_prefixes(load, sizes.map_err(|it| it.to_string()), self.limit)
            }
        })
    }

    /// The first ranking, then a new one after each pause. While the cluster does not answer, the last one stays, below
    /// the reason.
    pub(super) fn pages(self, first: Ranking, pause: Duration) -> impl Stream<Item = Vec<Line>> {
        let page = text::lines(&first);
        let later = unfold((self, first), move |(reader, mut last)| async move {
            sleep(pause).await;
            let mut page = Vec::new();
            match reader.read().await {
                Ok(ranking) => last = ranking,
                Err(failure) => {
                    let reason = failure.detail.unwrap_or(failure.text);
                    page.push(line(Tone::Alert, format!("this is out of date: {reason}")));
                }
            }
            page.extend(text::lines(&last));
            Some((page, (reader, last)))
        });
        once(async { page }).chain(later)
    }
}

/// A ranking for stdout.
pub(super) fn printed(ranking: &Ranking, format: Format) -> String {
    match format {
        Format::Own => own_json::line(&json::ranking(ranking)),
        _ => lines::printed(text::lines(ranking)),
    }
}

fn failure(error: Error) -> Failure {
    let is_denied = error.etcd() == Some(EtcdError::PermissionDenied);
    let mut failure = insight::failure("`top --by`", error);
    if is_denied {
        let detail =
            "`top --by` shows the requests of all users, so it needs a user with the role root";
        failure.detail = Some(detail.to_owned());
    }
    failure
}
