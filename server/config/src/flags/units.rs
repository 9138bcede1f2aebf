//! Sizes and times with units, which are turned into the plain forms that etcd's flags have.

use super::{Flag, Kind};
use crate::duration;

/// Flags whose number is a time, with the milliseconds of its unit.
const TIMES: [(&str, u128); 3] =
    [("heartbeat-interval", 1), ("election-timeout", 1), ("auth-token-ttl", 1000)];

/// The plain form of a value with a unit. Any other value stays as it is.
pub(crate) fn plain(flag: &Flag, value: String) -> String {
    let converted = match (flag.kind, TIMES.iter().find(|(name, _)| *name == flag.name)) {
        (_, Some((_, unit_ms))) => duration::parse(&value)
            .map(|time| (time.as_nanos() + 500) / 1000)
            .filter(|micros| micros % (1000 * unit_ms) == 0)
            .map(|micros| (micros / (1000 * unit_ms)).to_string()),
        (Kind::Duration, _) => go_duration(&value),
        _ if flag.name == "auto-compaction-retention" && value.contains('d') => go_duration(&value),
        (Kind::Uint | Kind::Int, _) if flag.name.ends_with("-bytes") => bytes(&value),
        _ => None,
    };
    converted.unwrap_or(value)
}

/// Go has no days. It has negative durations, which turn off what 0 turns off.
fn go_duration(text: &str) -> Option<String> {
    if text.strip_prefix('-').and_then(duration::parse).is_some() {
        return Some("0s".to_owned());
    }
    let (days, rest) = text.split_once('d')?;
    Some(format!("{}h{rest}", 24 * u64::from(days.parse::<u32>().ok()?)))
}

/// As in Kubernetes, `G` and `GB` are powers of 1000, and `Gi` and `GiB` of 1024.
fn bytes(text: &str) -> Option<String> {
    let (number, unit) = text.split_at(text.find(|it: char| !it.is_ascii_digit() && it != '.')?);
    let unit = unit.trim_start().to_ascii_uppercase();
    let unit = unit.strip_suffix('B').unwrap_or(&unit);
    let (letter, base) = unit.strip_suffix('I').map_or((unit, 1000_f64), |letter| (letter, 1024.0));
    let power = (0..).zip(["", "K", "M", "G", "T"]).find(|(_, it)| *it == letter)?.0;
    Some(format!("{:.0}", number.parse::<f64>().ok()? * base.powi(power)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_become_the_flags_own() {
        for (name, value, expected) in [
            ("quota-backend-bytes", "8GiB", "8589934592"),
            ("quota-backend-bytes", "1.5Gi", "1610612736"),
            ("max-request-bytes", "10 MB", "10000000"),
            ("quota-backend-bytes", "0x1B", "0x1B"),
            ("quota-backend-bytes", "0b1", "0b1"),
            ("quota-backend-bytes", "8 gallons", "8 gallons"),
            ("snapshot-count", "5k", "5k"),
            ("election-timeout", "2.3s", "2300"),
            ("election-timeout", "2500", "2500"),
            ("auth-token-ttl", "10m", "600"),
            ("auth-token-ttl", "500ms", "500ms"),
            ("auto-compaction-retention", "2d", "48h"),
            ("backup-keep", "7d12h", "168h12h"),
            ("grpc-keepalive-interval", "-1s", "0s"),
        ] {
            let flag = crate::flags::find(name).unwrap();
            assert_eq!(plain(flag, value.to_owned()), expected, "{name}");
        }
    }
}
