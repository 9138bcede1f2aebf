//! Lists of endpoints, and the parts of an endpoint or of a member's URL.

/// The endpoints in a list with commas. etcdctl reads it as the first line of CSV, so an endpoint may stand in quotes.
/// Empty ones are left out, because scripts that build a list often leave a comma at its end.
pub fn list(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.split(',').filter_map(|item| item.trim().lines().next());
    lines.map(|item| item.trim_matches('"').trim()).filter(|item| !item.is_empty())
}

/// Splits an endpoint into its scheme, `host:port`, and the path by which a proxy knows the member. Scheme and path may
/// be empty.
#[must_use]
pub fn parts(endpoint: &str) -> (&str, &str, &str) {
    let (scheme, rest) = endpoint.split_once("://").unwrap_or(("", endpoint));
    let end = rest.find('/').filter(|_| !scheme.starts_with("unix"));
    let (address, path) = rest.split_at(end.unwrap_or(rest.len()));
    (scheme, address, path.trim_end_matches('/'))
}

/// The host of an endpoint, without brackets.
#[must_use]
pub fn host(endpoint: &str) -> &str {
    let (_, address, _) = parts(endpoint);
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_has_no_empty_endpoints() {
        assert_eq!(Vec::from_iter(list(", a:1 ,\"b:1\",\nc:1\nd:1,")), ["a:1", "b:1", "c:1"]);
    }

    #[test]
    fn each_form_is_split() {
        assert_eq!(parts("https://kv:1/m/a/"), ("https", "kv:1", "/m/a"));
        assert_eq!(parts("kv:1/"), ("", "kv:1", ""));
        assert_eq!(parts("unix:///run/kvd"), ("unix", "/run/kvd", ""));
        assert_eq!(["https://[::1]:2379/m/a", "a:1", "a"].map(host), ["::1", "a", "a"]);
    }
}
