//! The ledger with a clock that the tests move.

use std::net::{Ipv4Addr, Ipv6Addr};

use super::*;

/// 3.4 s after the begin of a minute.
const START: u64 = 30_000_000 * MINUTE_MS + 3400;

const REQUEST: Charge = Charge {
    requests: 1,
    bytes_in: 10,
    bytes_out: 20,
    refusals: 0,
    waiting_us: 5,
    keys: 1,
    writes: 1,
};

const COST: u64 = CALL_COST + KEY_COST + 30;

fn user(name: &str) -> Client {
    Client::new(name, "", None)
}

fn numbered(number: u32) -> Client {
    Client::new("", "", Some(Ipv4Addr::from(number).into()))
}

fn timing(took_us: u64) -> Timing {
    Timing { method: "Put", code: 0, took_us, steps: Steps::default() }
}

fn request(ledger: &mut Ledger, now_ms: u64, client: &Client, key: &str) {
    ledger.charge(now_ms, client, Some(&Prefix::of(key.as_bytes())), &REQUEST, None);
    let mut whole = Key::EMPTY;
    whole.set(key.as_bytes());
    ledger.charge_key(&whole, &REQUEST);
}

#[test]
fn a_sample_finds_a_hot_key_that_alternates_with_new_ones() {
    let mut ledger = Ledger::new(START);
    for number in 0..200_000 {
        let key =
            if number % 2 == 0 { "/a/b/c/hot".to_owned() } else { format!("/a/b/d/{number}") };
        request(&mut ledger, START + number / 50, &user("u"), &key);
    }
    let window = ledger.window(START + 4000, 5);
    let (hot, usage) = window.keys(1).next().unwrap();
    assert!(hot == b"/a/b/c/hot" && usage.writes.abs_diff(100_000) < 5000, "{usage:?}");
    let filled = window.directories(2).find(|(name, _)| *name == b"/a/b/d/").unwrap().1;
    assert!(filled.writes.abs_diff(100_000) < 5000, "{filled:?}");
}

#[test]
fn a_past_time_has_only_the_requests_of_its_period() {
    let mut ledger = Ledger::new(START);
    for (second, key) in [(10, "early"), (100, "later"), (570, "recent"), (599, "last")] {
        request(&mut ledger, START + second * 1000, &user(key), key);
    }
    let mut at = |second: u64| {
        let window = ledger.window_of_age(START + 600_000, 600_000 - second * 1000);
        let keys = window.keys(9).map(|(key, _)| String::from_utf8_lossy(key).into_owned());
        (String::from_iter(keys), window.total.requests, window.covered_ms)
    };
    assert_eq!(at(0), ("early".to_owned(), 1, 56_600));
    assert_eq!(at(60), ("later".to_owned(), 1, 60_000));
    assert_eq!(at(200), (String::new(), 0, 60_000));
    assert_eq!(at(571), ("recent".to_owned(), 1, 10_000));
    assert_eq!(at(600), ("last".to_owned(), 1, 3400));
    assert_eq!(ledger.window_of_age(START + 600_000, u64::MAX).covered_ms, 0);
}

#[test]
fn names_are_cut_and_read_back() {
    let prefix = |key: &str| String::from_utf8(Prefix::of(key.as_bytes()).as_bytes().into());
    let long = format!("/{}/b/c", "a".repeat(100));
    for (key, expected) in [
        ("/registry/pods/default/a", "/registry/pods/"),
        ("/registry/health", "/registry/"),
        ("jobs/1", "jobs/"),
        ("/alone", ""),
        (&long, &long[..NAME_BYTES_MAX]),
    ] {
        assert_eq!(prefix(key).unwrap(), expected);
    }
    let mapped = Ipv4Addr::new(10, 0, 0, 7).to_ipv6_mapped();
    assert_eq!(Client::new("ab", "c", Some(mapped.into())).fields(), ["ab", "c", "10.0.0.7"]);
    let cut = &long[..NAME_BYTES_MAX];
    assert_eq!(
        Client::new(&long, &long, Some(Ipv6Addr::LOCALHOST.into())).fields(),
        [cut, cut, "::1"]
    );
    assert_ne!(Client::new("ab", "c", None).0.hash, Client::new("a", "bc", None).0.hash);
}

#[test]
fn a_window_has_exactly_the_requests_of_the_time_that_it_covers() {
    let (mut ledger, client) = (Ledger::new(START), user("a"));
    // One request in each half second, and a look from time to time.
    for half in 0..8000 {
        let now = START + half * 500;
        request(&mut ledger, now, &client, "/a/b/c");
        for seconds in [1, 5, 6, 60, 61, 3600, u32::MAX].into_iter().filter(|_| half % 97 == 0) {
            let window = ledger.window(now, seconds);
            let wanted = (u64::from(seconds.min(3600)) * 1000).min(now - START);
            let slack = [(5, 1000), (60, 10_000), (u32::MAX, 60_000)];
            let slack = slack.into_iter().find(|(up_to, _)| seconds <= *up_to).unwrap().1;
            assert!((wanted..wanted + slack).contains(&window.covered_ms), "{half} {seconds}");
            let requests = window.covered_ms / 500 + 1;
            assert_eq!((window.total.requests, window.total.cost), (requests, requests * COST));
            assert_eq!(window.clients(9)[0].usage, window.total);
            assert_eq!(window.prefixes(9)[0].usage, window.total);
        }
    }
}

#[test]
fn the_history_is_aligned_and_forgets_after_an_hour() {
    let (mut ledger, client) = (Ledger::new(START), user("a"));
    ledger.charge(START, &client, Some(&Prefix::of(b"/old/1")), &REQUEST, Some(&timing(900)));
    request(&mut ledger, START + 30_000, &client, "/new/1");
    // A thread that read the clock a moment earlier.
    request(&mut ledger, START + 20_000, &client, "/new/1");
    let history = ledger.history(START + 31_000);
    let shape = |it: &Arc<Interval>| (it.begun_ms % MINUTE_MS, it.covered_ms, it.usage.requests);
    let shapes: Vec<_> = history.intervals.iter().map(shape).collect();
    assert_eq!(shapes, [(0, 6600, 1), (10_000, 10_000, 0), (20_000, 10_000, 0), (30_000, 4400, 2)]);
    let medians = history.intervals.iter().map(|it| it.latencies.percentile(50));
    assert_eq!(medians.collect::<Vec<_>>(), [928, 0, 0, 0]);
    let heat = [(&b"/new/"[..], vec![0, 0, 0, 2 * COST]), (b"/old/", vec![COST, 0, 0, 0])];
    assert_eq!(history.heat(9, 9), heat);
    for (later, requests) in [(3_590_000, 3), (3_600_000, 2), (1_000_000_000, 0)] {
        let intervals = ledger.history(START + later).intervals;
        assert_eq!(intervals.len(), INTERVALS);
        assert!(intervals.windows(2).all(|two| two[1].begun_ms == two[0].begun_ms + INTERVAL_MS));
        assert_eq!(intervals.iter().map(|it| it.usage.requests).sum::<u64>(), requests);
    }
    assert_eq!(ledger.window(START + 1_000_000_000, 3600).clients(9), []);
}

#[test]
fn a_prefix_that_is_hot_only_now_gets_a_row() {
    let costs = || [(&b"a"[..], 0, 900), (b"b", 0, 800), (b"c", 3, 5), (b"a", 4, 1)].into_iter();
    let rows = [(&b"a"[..], vec![900, 0, 0, 0, 1]), (b"c", vec![0, 0, 0, 5, 0])];
    assert_eq!(hottest(costs, 5, 1, 2), rows);
}

#[test]
fn idle_watches_cost_as_long_as_they_are_open() {
    let (mut ledger, watcher, prefix) = (Ledger::new(START), user("w"), Prefix::of(b"/w/1"));
    (0..100).for_each(|_| ledger.open_watch(START, &watcher, &prefix));
    // Far more clients than the ledger follows do not make it forget them.
    (0..10_000).for_each(|number| request(&mut ledger, START, &numbered(number), "/a/1"));
    let now = START + 5 * 3_600_000;
    for seconds in [5, 60, 3600] {
        let window = ledger.window(now, seconds);
        let usage = Usage { cost: window.covered_ms * WATCH_COST / 10, ..Usage::default() };
        let line = Line { name: watcher, usage, watches: 100, prefix: Some(prefix) };
        assert_eq!((window.clients(9), window.total, window.watches), (vec![line], usage, 100));
        assert_eq!(window.prefixes(9), [Line { name: prefix, usage, watches: 100, prefix: None }]);
    }
    (0..100).for_each(|_| ledger.close_watch(now, &watcher, &prefix));
    let window = ledger.window(now + 7000, 5);
    assert_eq!((window.clients(9), window.total.cost, window.watches), (vec![], 0, 0));
}

#[test]
fn a_client_is_shown_with_the_prefix_of_most_of_its_cost() {
    let (mut ledger, client) = (Ledger::new(START), user("a"));
    for round in 0..100 {
        for key in ["/most/1", &format!("/{round}/1"), "/most/2", "/most/3", "/last/1"] {
            request(&mut ledger, START + round * 300, &client, key);
        }
    }
    ledger.charge(START + 30_000, &user("b"), None, &REQUEST, None);
    let prefixes = ledger.window(START + 30_000, 60).clients(9).into_iter().map(|it| it.prefix);
    assert_eq!(prefixes.collect::<Vec<_>>(), [Some(Prefix::of(b"/most/")), None]);
}

#[test]
fn a_client_without_a_main_prefix_is_shown_without_one() {
    let (mut ledger, spread, keyless) = (Ledger::new(START), user("a"), user("b"));
    for job in 0..300 {
        request(&mut ledger, START, &spread, &format!("/jobs/{job}/state"));
        ledger.charge(START, &keyless, None, &REQUEST, None);
    }
    for client in [spread, keyless] {
        (0..10).for_each(|_| request(&mut ledger, START + 1000, &client, "/last/1"));
    }
    let prefixes = ledger.window(START + 2000, 5).clients(9).into_iter().map(|it| it.prefix);
    assert_eq!(prefixes.collect::<Vec<_>>(), [None, None]);
}

#[test]
fn the_slowest_requests_stay_for_some_minutes() {
    let (mut ledger, client) = (Ledger::new(START), user("a"));
    for number in 0..1000 {
        let took = timing(number * 7 % 1000 * 1000);
        ledger.charge(START + number * 100, &client, None, &REQUEST, Some(&took));
    }
    let slowest = ledger.slowest(START + 5 * MINUTE_MS);
    let took_ms: Vec<_> = slowest.iter().map(|it| it.timing.took_us / 1000).collect();
    assert_eq!(took_ms, (980..1000).rev().collect::<Vec<_>>());
    assert_eq!(slowest[0].begun_ms, START + 85_700 - 999);
    assert_eq!(ledger.slowest(START + 8 * MINUTE_MS), []);
}

#[test]
fn histograms_add_up_and_are_right_within_a_sixteenth() {
    for micros in (1..40).chain((6..27).flat_map(|bit| [(1 << bit) - 1, 1 << bit, 3 << bit >> 1])) {
        let mut one = Latencies::default();
        one.record(micros);
        assert!(one.percentile(50).abs_diff(micros) <= micros / 16, "{micros}");
    }
    let (mut quick, mut slow) = (Latencies::default(), Latencies::default());
    (0..98).for_each(|_| quick.record(10));
    [5000, u64::MAX].into_iter().for_each(|micros| slow.record(micros));
    let (first, counts) = slow.counts();
    quick.add(first, counts);
    quick.add(usize::MAX, &[1000]);
    assert_eq!([50, 98, 99].map(|percent| quick.percentile(percent)), [10, 10, 4864]);
}

/// Every name is new and as long as it can be, and every table is full all the time.
#[test]
fn very_many_names_take_limited_memory_and_hide_no_heavy_client() {
    let (heavy, long) = (user("heavy"), "n".repeat(NAME_BYTES_MAX));
    let (mut kept, mut now, mut number) = (None, START, 0_u32);
    let memory = allocation_counter::measure(|| {
        let ledger = kept.insert(Ledger::new(START));
        // The finer tiers reach back only a minute, so the time before needs fewer names.
        for (seconds, names) in [(3590, 30), (65, 2100)] {
            for _ in 0..seconds {
                now += 1000;
                for at in 0..names {
                    number += 1;
                    let client = Client::new(
                        &long,
                        &long,
                        Some(Ipv6Addr::from_bits(u128::from(number) << 64).into()),
                    );
                    let prefix = Prefix::of(format!("/{number}{long}/").as_bytes());
                    ledger.charge(now, &client, Some(&prefix), &REQUEST, Some(&timing(at)));
                    let mut key = Key::EMPTY;
                    key.set(format!("/{number}{long}{long}{long}/{long}").as_bytes());
                    ledger.charge_key(&key, &REQUEST);
                    if names > 30 && at % 8 == 0 {
                        ledger.open_watch(now, &client, &prefix);
                    }
                    if at % 30 == 0 {
                        request(ledger, now, &heavy, "/heavy/1");
                    }
                }
            }
        }
    });
    assert!(memory.bytes_max < 10 << 20, "{memory:?}");
    let mut ledger = kept.unwrap();
    for seconds in [5, 60, 3600] {
        let window = ledger.window(now, seconds);
        let (client, prefix) = (window.clients(1)[0], window.prefixes(1)[0]);
        assert_eq!((client.name, prefix.name.as_bytes()), (heavy, &b"/heavy/"[..]));
        assert_eq!(client.usage.requests * 31, window.total.requests, "both are exact");
        assert_eq!(prefix.usage, client.usage);
    }
}

#[test]
fn a_client_that_begins_late_and_slowly_overtakes_an_endless_stream_of_others() {
    let (mut ledger, late) = (Ledger::new(START), user("late"));
    for number in 0..60_000 {
        request(&mut ledger, START, &numbered(number % 1500), "/a/1");
    }
    for number in 0..100_000 {
        request(&mut ledger, START + 7000, &numbered(2000 + number), "/a/1");
        if number % 100 == 0 {
            request(&mut ledger, START + 7000, &late, "/a/1");
        }
    }
    let first = ledger.window(START + 7000, 5).clients(1)[0];
    assert!(first.name == late && (990..=1000).contains(&first.usage.requests), "{first:?}");
}

#[test]
fn a_request_of_a_known_client_allocates_nothing() {
    let mut ledger = Ledger::new(START);
    let mut serve = |number: u32| {
        let key = [b"/a/b/c", b"/a/c/d"][number as usize % 2];
        let (client, took) = (numbered(number % 3), timing(number.into()));
        ledger.charge(START, &client, Some(&Prefix::of(key)), &REQUEST, Some(&took));
    };
    (0..100).for_each(&mut serve);
    assert_eq!(allocation_counter::measure(|| (100..1000).for_each(serve)).count_total, 0);
}
