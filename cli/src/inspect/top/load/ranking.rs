//! Chooses the rows of a ranking from a member's responses; pure.

use bytes::Bytes;
use kvd_client::proto::insight::{
    ClientUsage, KeyUsage, LoadReply, Missing, Size, SizesReply, SlowRequest, Usage,
};
use kvd_inspect::culprit::{Piece, culprit};

/// The slow requests that are shown.
const SLOW_MAX: usize = 5;

/// The load of a cluster in the recent past.
#[derive(Debug)]
pub(crate) struct Ranking {
    pub(super) covered_ms: u64,
    pub(super) total: Usage,
    pub(super) rows: Rows,
    pub(super) slow: Vec<SlowRequest>,
    pub(super) missing: Vec<Missing>,
}

/// The causes of the load, the highest cost first.
#[derive(Debug)]
pub(super) enum Rows {
    Clients(Vec<ClientUsage>),
    /// With the size of all keys, or the reason why no size is known.
    Prefixes(Vec<Prefix>, Result<Size, String>),
    Keys {
        culprit: String,
        keys: Vec<KeyUsage>,
        directories: Vec<KeyUsage>,
    },
}

/// A prefix. Its usage or its size is `None` if the member does not list it, because it is zero or too small.
#[derive(Debug)]
pub(super) struct Prefix {
    pub(super) prefix: Bytes,
    pub(super) usage: Option<Usage>,
    pub(super) size: Option<Size>,
}

impl Ranking {
    pub(super) fn of_clients(load: LoadReply, limit: usize) -> Self {
        let clients = load.clients.iter().take(limit).cloned().collect();
        Self::new(load, Rows::Clients(clients))
    }

    pub(super) fn of_keys(load: LoadReply, limit: usize) -> Self {
        // Without the clients, the sentence is about keys.
        let load = LoadReply { clients: Vec::new(), ..load };
        let culprit = culprit(&load).iter().map(Piece::text).collect();
        let [keys, directories] =
            [&load.keys, &load.directories].map(|rows| rows.iter().take(limit).cloned().collect());
        Self::new(load, Rows::Keys { culprit, keys, directories })
    }

    /// The busiest prefixes, then those of the largest ones that are not among them; at most `limit` of each.
    pub(super) fn of_prefixes(
        load: LoadReply,
        sizes: Result<SizesReply, String>,
        limit: usize,
    ) -> Self {
        let stored = sizes.as_ref().map_or(&[][..], |sizes| &sizes.prefixes);
        let busiest = Vec::from_iter(load.prefixes.iter().take(limit).map(|it| &it.prefix));
        let largest = stored.iter().take(limit).map(|it| &it.prefix);
        let all = busiest.iter().copied().chain(largest.filter(|it| !busiest.contains(it)));
        let row = |prefix: &Bytes| Prefix {
            prefix: prefix.clone(),
            usage: load.prefixes.iter().find(|it| it.prefix == prefix).and_then(|it| it.usage),
            size: stored.iter().find(|it| it.prefix == prefix).and_then(|it| it.size),
        };
        let mut rows: Vec<Prefix> = all.map(row).collect();
        // The sort keeps the order of equals.
        rows.sort_by_key(|row| std::cmp::Reverse(row.usage.unwrap_or_default().cost));
        Self::new(load, Rows::Prefixes(rows, sizes.map(|sizes| sizes.total.unwrap_or_default())))
    }

    fn new(load: LoadReply, rows: Rows) -> Self {
        let LoadReply { covered_ms, total, mut slow, missing, .. } = load;
        slow.truncate(SLOW_MAX);
        Self { covered_ms, total: total.unwrap_or_default(), rows, slow, missing }
    }

    /// The rate of a sum over the covered time.
    pub(super) fn per_second(&self, sum: u64) -> f64 {
        ratio(sum, self.covered_ms) * 1000.0
    }

    /// The part of the total cost, from 0 to 1.
    pub(super) fn share(&self, usage: &Usage) -> f64 {
        ratio(usage.cost, self.total.cost).min(1.0)
    }
}

/// Zero if the divisor is zero.
#[expect(clippy::cast_precision_loss, reason = "only the first digits are of interest")]
pub(super) fn ratio(dividend: u64, divisor: u64) -> f64 {
    if divisor == 0 { 0.0 } else { dividend as f64 / divisor as f64 }
}

#[cfg(test)]
pub(super) mod tests {
    use kvd_client::proto::insight::{Client, PrefixSize, PrefixUsage, SlowStep};

    use super::*;

    fn usage(times: u64) -> Option<Usage> {
        Some(Usage {
            requests: 100 * times,
            bytes_in: 2000 * times,
            bytes_out: 3_000_000 * times,
            refusals: times,
            waiting_us: 5000 * times,
            watches: times,
            cost: 1000 * times,
            writes: 50 * times,
        })
    }

    /// Two seconds of two clients and three prefixes, with a slow request and a missing member.
    pub(crate) fn load() -> LoadReply {
        let client = |user: &str| {
            let (user, address) = (user.to_owned(), "10.0.0.7".to_owned());
            Some(Client { user, certificate: String::new(), address })
        };
        let prefix = |prefix: &'static [u8], times| PrefixUsage {
            prefix: Bytes::from_static(prefix),
            usage: usage(times),
        };
        let step = |name: &str, took_us| SlowStep { name: name.to_owned(), took_us };
        let slow = SlowRequest {
            begun_ms: 1_700_000_000_000,
            took_us: 1_250_000,
            member: "m\n0".to_owned(),
            method: "Range".to_owned(),
            client: client("a\x1b"),
            prefix: Some(Bytes::from_static(b"/a\xff/")),
            code: "OK".to_owned(),
            bytes_out: 5000,
            steps: vec![step("queue", 1_200_000), step("read", 500)],
        };
        let main = Some(Bytes::from_static(b"/a\xff/"));
        LoadReply {
            covered_ms: 2000,
            total: usage(10),
            clients: vec![
                ClientUsage { client: client("a\x1b"), usage: usage(9), prefix: main },
                ClientUsage { client: client(""), usage: usage(1), prefix: None },
            ],
            prefixes: vec![prefix(b"/a\xff/", 6), prefix(b"", 3), prefix(b"/c/", 1)],
            slow: vec![slow],
            missing: vec![Missing { member: "m\x1b2".to_owned(), error: "too\nlate".to_owned() }],
            ..LoadReply::default()
        }
    }

    /// The largest prefix is idle, and the next one is the least busy.
    pub(crate) fn sizes() -> SizesReply {
        let size = |keys| Some(Size { keys, live_bytes: 1000 * keys, history_bytes: 10 * keys });
        let prefixes = [(&b"/idle/"[..], 900), (b"/c/", 90), (b"/a\xff/", 9)];
        let prefixes =
            prefixes.map(|(prefix, keys)| PrefixSize { prefix: prefix.into(), size: size(keys) });
        SizesReply { revision: 7, total: size(999), prefixes: prefixes.into() }
    }

    #[test]
    fn the_limit_counts_for_the_busiest_and_for_the_largest() {
        let shown = |limit| match Ranking::of_prefixes(load(), Ok(sizes()), limit).rows {
            Rows::Prefixes(rows, _) => Vec::from_iter(rows.into_iter().map(|row| row.prefix)),
            Rows::Clients(_) | Rows::Keys { .. } => Vec::new(),
        };
        assert_eq!(shown(1), [&b"/a\xff/"[..], b"/idle/"]);
        assert_eq!(shown(2), [&b"/a\xff/"[..], b"", b"/c/", b"/idle/"]);
        assert_eq!(shown(3), shown(2));
    }

    #[test]
    fn a_member_that_has_just_started_has_no_rates() {
        let ranking = Ranking::of_clients(LoadReply::default(), 1);
        assert_eq!((ranking.per_second(5), ranking.share(&usage(1).unwrap())), (0.0, 0.0));
    }
}
