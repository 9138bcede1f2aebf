//! Finds values in metrics that have Prometheus' text format.

/// The value of a metric without labels.
#[must_use]
pub fn value(text: &str, name: &str) -> Option<f64> {
    parsed(text, name)
}

/// The same for a whole number that must be exact.
#[must_use]
pub fn whole(text: &str, name: &str) -> Option<u64> {
    parsed(text, name)
}

fn parsed<T: std::str::FromStr>(text: &str, name: &str) -> Option<T> {
    let line = |line: &str| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok();
    text.lines().find_map(line)
}

/// The least value of a metric with labels.
#[must_use]
pub fn least(text: &str, name: &str) -> Option<f64> {
    let value = |line: &str| {
        let labelled = line.strip_prefix(name)?.strip_prefix('{')?;
        // A label may have blanks.
        labelled.rsplit_once("} ")?.1.trim().parse().ok()
    };
    text.lines().filter_map(value).reduce(f64::min)
}

/// The value of a metric's only label.
#[must_use]
pub fn label(text: &str, name: &str) -> Option<String> {
    let labelled = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('{'))?;
    labelled.split('"').nth(1).map(str::to_owned)
}

/// The two labels' values and the value of each series of a metric with two labels.
#[must_use]
pub fn pairs(text: &str, name: &str) -> Vec<(String, String, f64)> {
    let series = |line: &str| {
        let (labels, value) = line.strip_prefix(name)?.strip_prefix('{')?.rsplit_once("} ")?;
        let mut labels = labels.split('"').skip(1).step_by(2).map(str::to_owned);
        Some((labels.next()?, labels.next()?, value.trim().parse().ok()?))
    };
    text.lines().filter_map(series).collect()
}

/// The mean of a histogram for each value of its only label.
#[must_use]
pub fn means(text: &str, name: &str) -> Vec<(String, f64)> {
    let mean = |line: &str| {
        let (label, sum) = line.strip_prefix(name)?.strip_prefix("_sum")?.rsplit_once(' ')?;
        let count = value(text, &format!("{name}_count{label}")).filter(|count| *count > 0.0)?;
        Some((label.split('"').nth(1)?.to_owned(), sum.parse::<f64>().ok()? / count))
    };
    text.lines().filter_map(mean).collect()
}

/// The buckets of a histogram without further labels: upper limits, and how many values are not above them.
#[must_use]
pub fn buckets(text: &str, name: &str) -> Vec<(f64, f64)> {
    let bucket = |line: &str| {
        let rest = line.strip_prefix(name)?.strip_prefix("_bucket{le=\"")?;
        let (limit, count) = rest.split_once("\"} ")?;
        Some((limit.parse().ok()?, count.trim().parse().ok()?))
    };
    text.lines().filter_map(bucket).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# HELP a b\na_max 7\na 1.5e+07\nb_bucket{le=\"0.5\"} 3\n\
                        b_bucket{le=\"+Inf\"} 4\nb_bucket{le=\"x\"} 4\nb_sum 2\n";

    #[test]
    fn a_metric_is_found_by_its_whole_name() {
        assert_eq!(value(TEXT, "a"), Some(1.5e7));
        assert_eq!(value(TEXT, "b"), None);
    }

    #[test]
    fn labels_do_not_matter_for_the_least_value() {
        let text = "a{file=\"x y\"} 7\na{file=\"} \"} 5\na_b{c=\"\"} 1\na 2\n";
        assert_eq!((least(text, "a"), least(text, "b")), (Some(5.0), None));
    }

    #[test]
    fn only_a_histogram_with_values_has_a_mean() {
        let text =
            "a_sum{To=\"x\"} 3\na_count{To=\"x\"} 2\na_sum{To=\"y\"} 0\na_count{To=\"y\"} 0\n";
        assert_eq!(means(text, "a"), [("x".to_owned(), 1.5)]);
    }

    #[test]
    fn a_histogram_has_an_open_end() {
        assert_eq!(buckets(TEXT, "b"), [(0.5, 3.0), (f64::INFINITY, 4.0)]);
        assert_eq!(buckets(TEXT, "a"), []);
    }
}
