//! `--console`: whether a member serves the console, and under which host names.

use std::net::IpAddr;

use super::{Config, ConfigError, Scheme, Url};

/// The host names under which the console answers besides `localhost` and IP addresses; `None` if it is off.
pub(super) fn read(choice: &str, config: &Config) -> Result<Option<Vec<String>>, ConfigError> {
    let is_on = match choice {
        "on" | "true" => true,
        "off" | "false" => false,
        "auto" => {
            let plain = &config.listen_client_http_urls;
            // Without the gateway, ports for plain HTTP give no access to keys, so they may be guarded less.
            config.listen_client_urls.iter().chain(plain).all(is_local)
                && (config.grpc_gateway || plain.is_empty())
        }
        other => {
            let text =
                format!("invalid value {other:?} for flag -console: must be auto, on or off");
            return Err(ConfigError::Invalid(text));
        }
    };
    let advertised = config.advertise_client_urls.iter().filter_map(|url| Url::parse(url).ok());
    let listed = config.host_whitelist.split(',').map(str::trim);
    let listed = listed.filter(|name| !["", "*"].contains(name)).map(str::to_owned);
    Ok(is_on.then(|| advertised.map(|url| url.host).chain(listed).collect()))
}

fn is_local(url: &Url) -> bool {
    matches!(url.scheme, Scheme::Unix | Scheme::Unixs)
        || url.bound_host().parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use crate::Invocation;
    use crate::tests::parse_with;

    fn hosts(flags: &str) -> Option<Vec<String>> {
        let flags = format!("--advertise-client-urls=http://a.example:1 {flags}");
        let Ok(Invocation::Serve(config)) = parse_with(&flags, &[]) else { panic!("{flags}") };
        config.console_hosts
    }

    #[test]
    fn by_default_only_members_on_loopback_serve_it() {
        for (flags, is_on) in [
            ("", true),
            ("--listen-client-urls=http://[::1]:1,http://127.0.0.2:1", true),
            ("--listen-client-urls=http://127.0.0.1:1,http://10.0.0.1:1", false),
            ("--listen-client-urls=http://0.0.0.0:1", false),
            ("--listen-client-urls=http://0.0.0.0:1 --console=on", true),
            ("--listen-client-http-urls=http://0.0.0.0:1", false),
            ("--listen-client-http-urls=http://127.0.0.1:1", true),
            ("--listen-client-http-urls=http://127.0.0.1:1 --enable-grpc-gateway=false", false),
            ("--console=off", false),
        ] {
            assert_eq!(hosts(flags).is_some(), is_on, "{flags}");
        }
        assert!(parse_with("--console=yes", &[]).is_err());
    }

    #[test]
    fn a_wildcard_names_no_host() {
        assert_eq!(hosts("--host-whitelist=*").unwrap(), ["a.example"]);
        assert_eq!(hosts("--host-whitelist=b.example").unwrap(), ["a.example", "b.example"]);
    }
}
