//! The screen of the load: which clients, prefixes and keys cause it, now or at a chosen time; what the prefixes store, and the slowest requests.

use kvd_inspect::culprit::{Piece, culprit, percent, telling_client};
use kvd_inspect::kubernetes::Place;
use kvd_inspect::{quota, text};
use kvd_proto::insight::{
    AboutReply, Client, ClientUsage, KeyUsage, LoadReply, LoadRequest, PrefixSize, SizesReply,
    SizesRequest, SlowRequest, Usage,
};
use kvd_proto::quota::scope::Of;
use serde_json::{Value, json};

use super::timeline;
use crate::api::Viewer;
use crate::link::{Query, link};
use crate::moment;
use crate::page::Screen;
use crate::trouble::Trouble;
use crate::units::{self, whole};

/// The times that a viewer can choose, in seconds. The first one is the default.
const PERIODS: [u32; 4] = [5, 60, 600, 3600];
/// The rows of each table.
const ROWS: u32 = 10;
/// The rows that are requested. The culprit may have the most writes, but not the highest cost.
const ROWS_READ: u32 = 50;
/// History below this size is not worth a compaction.
const HISTORY_BYTES_MIN: u64 = 16 << 20;

pub(crate) struct Load {
    seconds: u32,
    load: LoadReply,
    sizes: SizesReply,
}

impl Screen for Load {
    const TEMPLATE: &'static str = "load";
    const SECTION: &'static str = "Load";

    async fn read(viewer: &Viewer, about: &AboutReply, query: &Query) -> Result<Self, Trouble> {
        let seconds = query.text("over").parse().ok().filter(|it| PERIODS.contains(it));
        let seconds = seconds.unwrap_or(PERIODS[0]);
        let at_ms = moment::recent(&query.text("at"), about.now_ms)?.unwrap_or(0);
        let (mut one, mut other) = (viewer.insight(), viewer.insight());
        let (load, sizes) = tokio::try_join!(
            one.load(LoadRequest { seconds, limit: ROWS_READ, at_ms }),
            other.sizes(SizesRequest { limit: ROWS })
        )?;
        let load = load.into_inner();
        if at_ms > 0 && load.begun_ms == 0 {
            return Err(Trouble::Invalid(
                "This member's release reports only the present.".to_owned(),
            ));
        }
        Ok(Self { seconds, load, sizes: sizes.into_inner() })
    }

    fn values(&self, _about: &AboutReply) -> Value {
        let load = &self.load;
        let periods = PERIODS.map(|seconds| {
            let name = if seconds < 60 { format!("{seconds} s") } else { format!("{} min", seconds / 60) };
            json!({ "name": name, "link": format!("load?over={seconds}"), "is_current": seconds == self.seconds && load.begun_ms == 0 })
        });
        let clients = self.busy(&load.clients, |it| it.usage).map(|it| {
            let prefix = it.prefix.as_deref().map(prefix);
            json!({ "name": client(it.client.as_ref()), "prefix": prefix, "usage": self.usage(it.usage) })
        });
        let prefixes = Vec::from_iter(self.busy(&load.prefixes, |it| it.usage));
        let listed: u64 = prefixes.iter().filter_map(|it| it.usage).map(|it| it.cost).sum();
        let prefixes = prefixes
            .into_iter()
            .map(|it| json!({ "prefix": prefix(&it.prefix), "usage": self.usage(it.usage) }));
        let directories = self
            .busy(&load.directories, |it| it.usage)
            .map(|it| json!({ "prefix": prefix(&it.key), "usage": self.usage(it.usage) }));
        let period = (load.begun_ms > 0).then_some(load.begun_ms..load.ended_ms);
        let missing =
            load.missing.iter().map(|it| [units::name(&it.member), units::name(&it.error)]);
        let cost = load.total.unwrap_or_default().cost;
        json!({
            "unlisted": percent(cost.saturating_sub(listed), cost),
            "periods": periods,
            "culprit": culprit(load).iter().map(piece).collect::<Vec<_>>(),
            "is_past": period.is_some(),
            "is_covered": load.covered_ms > 0,
            "covered": match period {
                Some(period) => format!("{} to {} UTC", units::clock(period.start), units::clock(period.end)),
                None => format!("last {}", units::span(load.covered_ms)),
            },
            "keys": self.busy(&load.keys, |it| it.usage).map(|it| self.key(it)).collect::<Vec<_>>(),
            "directories": directories.collect::<Vec<_>>(),
            "total": self.usage(load.total),
            "clients": clients.collect::<Vec<_>>(),
            "rate_limit": telling_client(load).and_then(|first| self.rate_limit(first)),
            "prefixes": prefixes.collect::<Vec<_>>(),
            "missing": missing.collect::<Vec<_>>(),
            "timeline": timeline::values(load),
            "sizes": self.sizes.prefixes.iter().map(|it| self.size(it)).collect::<Vec<_>>(),
            "compaction": self.compaction(),
            "slow": load.slow.iter().take(ROWS as usize).map(slow).collect::<Vec<_>>(),
        })
    }
}

impl Load {
    /// The first rows, without those that would show only zeros: the idle watches of a prefix are a small load too.
    fn busy<'a, T>(
        &self,
        rows: &'a [T],
        usage: fn(&T) -> Option<Usage>,
    ) -> impl Iterator<Item = &'a T> {
        let total = self.load.total.unwrap_or_default().cost;
        let is_busy =
            move |it: Usage| it.requests > 0 || it.bytes_out > 0 || percent(it.cost, total) >= 10;
        rows.iter().filter(move |row| usage(row).is_some_and(is_busy)).take(ROWS as usize)
    }

    fn key(&self, row: &KeyUsage) -> Value {
        json!({
            "name": units::key(&row.key),
            "link": link("key", &[("key", &row.key)]),
            "kind": units::name(&row.kind),
            "writer": units::name(&row.writer),
            "usage": self.usage(row.usage),
        })
    }

    fn per_second(&self, sum: u64) -> f64 {
        sum as f64 * 1e3 / self.load.covered_ms.max(1) as f64
    }

    fn usage(&self, usage: Option<Usage>) -> Value {
        let usage = usage.unwrap_or_default();
        let share = percent(usage.cost, self.load.total.unwrap_or_default().cost);
        // A zero is left out, so that the other numbers stand out.
        let shown = |number: u64, text: String| if number > 0 { text } else { String::new() };
        let rate = |sum| shown(sum, units::rate(self.per_second(sum)));
        let size = |sum| shown(sum, units::size(whole(self.per_second(sum))));
        let waiting_us = usage.waiting_us / usage.requests.max(1);
        json!({
            "share": share,
            "requests": rate(usage.requests),
            "writes": rate(usage.writes),
            "bytes_in": size(usage.bytes_in),
            "bytes_out": size(usage.bytes_out),
            "refusals": rate(usage.refusals),
            "waiting": shown(waiting_us, units::latency(waiting_us)),
            "watches": shown(usage.watches, units::count(usage.watches)),
        })
    }

    /// The command that halves the rate of a client that causes most of the load. Quotas limit only writes.
    fn rate_limit(&self, first: &ClientUsage) -> Option<String> {
        let (usage, total) = (first.usage?, self.load.total?);
        let half = whole(self.per_second(usage.requests) / 2.0);
        if percent(usage.cost, total.cost) < 50 || usage.bytes_in <= usage.bytes_out || half < 50 {
            return None;
        }
        let scope = match first.client.as_ref()?.user.as_str() {
            "" => Of::Prefix(first.prefix.clone().filter(|it| !it.is_empty())?),
            user => Of::User(user.to_owned()),
        };
        quota::setting(&scope, &format!("--rate {half}"))
    }

    fn size(&self, of: &PrefixSize) -> Value {
        let (size, total) = (of.size.unwrap_or_default(), self.sizes.total.unwrap_or_default());
        json!({
            "prefix": prefix(&of.prefix),
            "share": percent(size.live_bytes + size.history_bytes, total.live_bytes + total.history_bytes),
            "keys": units::count(size.keys),
            "live": units::size(size.live_bytes),
            "history": units::size(size.history_bytes),
        })
    }

    /// The command that frees the history, if that is most of the store. Kubernetes compacts by itself.
    fn compaction(&self) -> Option<Value> {
        if self.sizes.prefixes.iter().any(|it| Place::is_below_root(&it.prefix)) {
            return None;
        }
        let total = self
            .sizes
            .total
            .filter(|it| it.history_bytes > it.live_bytes.max(HISTORY_BYTES_MIN))?;
        let command = format!("kvctl compaction {}", self.sizes.revision);
        Some(json!({ "bytes": units::size(total.history_bytes), "command": command }))
    }
}

fn piece(piece: &Piece) -> Value {
    let link = match piece {
        Piece::Words(_) | Piece::Name(_) => None,
        Piece::Key(_, key) => link("key", &[("key", key)]),
        Piece::Prefix(_, prefix) => link("keys", &[("prefix", prefix)]),
    };
    json!({ "text": piece.text(), "is_name": !matches!(piece, Piece::Words(_)), "link": link })
}

fn client(client: Option<&Client>) -> String {
    client.map(text::client).unwrap_or_default()
}

fn prefix(prefix: &[u8]) -> Value {
    json!({ "prefix": units::key(prefix), "link": link("keys", &[("prefix", prefix)]) })
}

fn slow(request: &SlowRequest) -> Value {
    let steps = request.steps.iter().map(|step| {
        let share = percent(step.took_us, request.took_us);
        json!({ "name": units::name(&step.name), "took": units::latency(step.took_us), "is_main": share >= 50 })
    });
    json!({
        "time": units::clock(request.begun_ms),
        "took": units::latency(request.took_us),
        "method": units::name(&request.method),
        "code": units::name(&request.code),
        "member": units::name(&request.member),
        "client": client(request.client.as_ref()),
        "prefix": request.prefix.as_deref().map(prefix),
        "steps": steps.collect::<Vec<_>>(),
    })
}
