//! The parts of an endpoint or of a member's URL.

/// Splits an endpoint into its scheme, `host:port`, and the path by which a proxy knows the member. Scheme and path may
/// be empty.
pub(crate) fn parts(endpoint: &str) -> (&str, &str, &str) {
    let (scheme, rest) = endpoint.split_once("://").unwrap_or(("", endpoint));
    let end = rest.find('/').filter(|_| !scheme.starts_with("unix"));
    let (address, path) = rest.split_at(end.unwrap_or(rest.len()));
    (scheme, address, path.trim_end_matches('/'))
}

/// The host of an endpoint, without brackets.
pub(crate) fn host(endpoint: &str) -> &str {
    let (_, address, _) = parts(endpoint);
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_is_split() {
        assert_eq!(parts("https://kv:1/m/a/"), ("https", "kv:1", "/m/a"));
        assert_eq!(parts("kv:1/"), ("", "kv:1", ""));
        assert_eq!(parts("unix:///run/kvd"), ("unix", "/run/kvd", ""));
        assert_eq!(["https://[::1]:2379/m/a", "a:1", "a"].map(host), ["::1", "a", "a"]);
    }
}
