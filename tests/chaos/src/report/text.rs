//! Writes numbers and durations for readers, and limits the length of texts.

/// Writes a count with separators: `12,345`.
pub(super) fn count(number: u64) -> String {
    match number {
        0..1000 => number.to_string(),
        _ => format!("{},{:03}", count(number / 1000), number % 1000),
    }
}

/// Writes nanoseconds with up to three significant digits: `1.25 ms`.
pub(super) fn duration(nanos: f64) -> String {
    let units = [(1e9, "s"), (1e6, "ms"), (1e3, "µs")];
    let (size, unit) = units.into_iter().find(|it| nanos >= it.0 * 0.9995).unwrap_or((1.0, "ns"));
    let value = nanos / size;
    let scale =
        [(100.0, 1.0), (10.0, 10.0)].iter().find(|it| value >= it.0).map_or(100.0, |it| it.1);
    format!("{} {unit}", (value * scale).round() / scale)
}

/// Writes a time as seconds with all digits, so that readers can find it in the history.
pub(super) fn exact(nanos: u64) -> String {
    format!("{}.{:09}", nanos / 1_000_000_000, nanos % 1_000_000_000)
}

/// Writes a time since the start of the run: `12.5s`, `1m30s`, `6h`.
pub(super) fn clock(nanos: u64) -> String {
    let millis = nanos / 1_000_000;
    let parts = [
        ((millis / 3_600_000) as f64, "h"),
        ((millis / 60_000 % 60) as f64, "m"),
        ((millis % 60_000 / 100) as f64 / 10.0, "s"),
    ];
    let text: String = parts
        .iter()
        .filter(|it| it.0 > 0.0)
        .map(|(value, unit)| format!("{value}{unit}"))
        .collect();
    if text.is_empty() { "0s".to_owned() } else { text }
}

/// Writes a share in percent. Only none is written as 0 %, and only all as 100 %.
pub(super) fn share(part: u64, whole: u64) -> String {
    match 100.0 * part as f64 / whole as f64 {
        _ if whole == 0 => "–".to_owned(),
        _ if part == 0 => "0 %".to_owned(),
        percent if percent < 0.01 => "< 0.01 %".to_owned(),
        percent if percent > 99.99 && part < whole => "> 99.99 %".to_owned(),
        percent => format!("{percent:.2} %"),
    }
}

/// Removes the middle of a long text, because an operation's result is at its end.
pub(super) fn shorten(text: &str, limit: usize) -> String {
    let length = text.chars().count();
    if length <= limit {
        return text.to_owned();
    }
    let kept = limit / 2;
    text.chars().take(kept).chain(['…']).chain(text.chars().skip(length - kept)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_short_and_have_units() {
        assert_eq!(count(1_002_030), "1,002,030");
        assert_eq!([0.0, 1_254e3, 999_999.0].map(duration), ["0 ns", "1.25 ms", "1 ms"]);
        assert_eq!([0, 500, 90_000].map(|it| clock(it * 1_000_000)), ["0s", "0.5s", "1m30s"]);
        assert_eq!([share(0, 0), share(1, 1_000_000), share(1, 8)], ["–", "< 0.01 %", "12.50 %"]);
        assert_eq!(shorten("äbcdefgü", 4), "äb…gü");
    }
}
