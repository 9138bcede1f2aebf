//! Numbers, times and names as the pages show them.

use kvd_inspect::text;
pub(crate) use kvd_inspect::text::{date, span};

/// The bytes of a key or a name that are shown.
const SHOWN_BYTES: usize = 512;

/// A key on one line, so that it looks different from other keys. Of a long one, the middle is left out.
pub(crate) fn key(key: &[u8]) -> String {
    const END_BYTES: usize = 32;
    if key.len() <= SHOWN_BYTES {
        return text::distinct(key);
    }
    let end = &key[start(key, key.len() - END_BYTES).len()..];
    format!("{}…{}", text::distinct(start(key, SHOWN_BYTES - END_BYTES)), text::distinct(end))
}

/// A name or a message on one line. Bytes that are not printable are escaped.
pub(crate) fn name(name: &str) -> String {
    let shown = start(name.as_bytes(), SHOWN_BYTES);
    text::key(shown) + if shown.len() < name.len() { "…" } else { "" }
}

/// At most so many bytes, without the beginning of a character.
pub(crate) fn start(bytes: &[u8], most: usize) -> &[u8] {
    let begins_character = |at: &usize| bytes.get(*at).is_none_or(|byte| byte & 0xc0 != 0x80);
    let end = (most.saturating_sub(3)..=most).rev().find(begins_character).unwrap_or(most);
    bytes.get(..end).unwrap_or(bytes)
}

/// The id of a lease, as kvctl reads it.
pub(crate) fn lease(lease: i64) -> String {
    format!("{}{:016x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs())
}

pub(crate) fn size(bytes: u64) -> String {
    text::size(i64::try_from(bytes).unwrap_or(i64::MAX))
}

/// A whole number with commas.
pub(crate) fn count(number: u64) -> String {
    let digits = number.to_string();
    let groups = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
    groups.collect::<Vec<_>>().join(",")
}

/// A number with its noun.
pub(crate) fn counted(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", count(number), if number == 1 { "" } else { "s" })
}

/// A rate. Small ones have a decimal, so that they do not look like none.
pub(crate) fn rate(rate: f64) -> String {
    match rate {
        0.0 => "0".to_owned(),
        ..0.1 => "<0.1".to_owned(),
        ..10.0 => format!("{rate:.1}"),
        _ => count(whole(rate)),
    }
}

#[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
pub(crate) fn whole(number: f64) -> u64 {
    number.round() as u64
}

/// A latency, from microseconds.
pub(crate) fn latency(micros: u64) -> String {
    match micros {
        ..1000 => format!("{micros} µs"),
        1000..10_000 => format!("{:.1} ms", micros as f64 / 1e3),
        10_000..1_000_000 => format!("{} ms", micros / 1000),
        _ => format!("{:.1} s", micros as f64 / 1e6),
    }
}

/// A time of day in UTC, from milliseconds since 1970.
pub(crate) fn clock(millis: u64) -> String {
    date(millis).rsplit(' ').next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_easy_to_read() {
        assert_eq!([0, 999, 1000, 1_234_567].map(count), ["0", "999", "1,000", "1,234,567"]);
        assert_eq!([0.0, 0.01, 2.54, 1200.4].map(rate), ["0", "<0.1", "2.5", "1,200"]);
        assert_eq!([7, 1500, 20_000, 2_500_000].map(latency), ["7 µs", "1.5 ms", "20 ms", "2.5 s"]);
        assert_eq!([4600, 600_000, 259_200_000].map(span), ["5 s", "10 min", "3 days"]);
        assert_eq!(
            (date(u64::MAX).as_str(), clock(61_000).as_str()),
            ("9999-12-31 23:59:59", "00:01:01")
        );
    }

    #[test]
    fn text_is_cut_between_characters() {
        assert_eq!((start("aé".as_bytes(), 2), start(b"ab", 5)), (&b"a"[..], &b"ab"[..]));
        assert_eq!(start(&[0x80; 9], 5).len(), 5);
        assert!(
            key(&[&[b'a'; 600][..], b"7"].concat()).ends_with(&format!("a…{}7", "a".repeat(31)))
        );
    }
}
