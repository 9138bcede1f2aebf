//! Places ticks on axes. Positions are percentages, so that labels keep their size at any page width.

use serde::Serialize;

use super::text;

/// A labelled position, from the left or from the bottom.
#[derive(Debug, Serialize)]
pub(super) struct Tick {
    pub(super) at: f64,
    pub(super) label: String,
}

/// A share in percent, rounded so that it is short in the page.
pub(super) fn percent(part: f64, whole: f64) -> f64 {
    (part / whole * 1e5).round() / 1e3
}

/// At most 13 ticks at round times. Narrow screens label every second one.
pub(super) fn time(length: u64) -> Vec<Tick> {
    const TENTHS: [u64; 19] = [
        1, 2, 5, 10, 20, 50, 100, 150, 300, 600, 1200, 3000, 6000, 9000, 18_000, 36_000, 72_000,
        216_000, 432_000,
    ];
    const DAY: u64 = 86_400_000_000_000;
    let step = TENTHS.iter().map(|it| it * 100_000_000).find(|step| length / step <= 12);
    let step = step.unwrap_or((length / 12 / DAY + 1) * DAY);
    let tick = |at: u64| Tick { at: percent(at as f64, length as f64), label: text::clock(at) };
    (0..=length / step).map(|n| tick(n * step)).collect()
}

/// The round top of an axis from zero that includes `highest`, and its ticks.
pub(super) fn linear(highest: f64) -> (f64, Vec<Tick>) {
    let highest = highest.max(1.0);
    let power = 10_f64.powf((highest / 5.0).log10().floor());
    let step = [1.0, 2.0, 5.0].iter().map(|it| it * power).find(|it| it * 5.0 >= highest);
    let step = step.unwrap_or(10.0 * power).max(1.0);
    let top = (highest / step).ceil() * step;
    let label =
        |it: f64| if top >= 1e4 && it > 0.0 { format!("{}k", it / 1e3) } else { it.to_string() };
    let values = (0..).map(|n| f64::from(n) * step).take_while(|it| *it <= top);
    (top, values.map(|it| Tick { at: percent(it, top), label: label(it) }).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_round_and_few() {
        assert_eq!(time(60_000_000_000)[1].label, "5s");
        assert_eq!(time(86_400_000_000_000)[12].label, "24h");
        assert!(time(u64::MAX).len() <= 13);
        assert_eq!([0.0, 230.0, 5_000.0].map(|it| linear(it).0), [1.0, 250.0, 5_000.0]);
    }
}
