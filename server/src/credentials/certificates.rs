//! Finds the user that a client's certificate names. A trusted proxy may check the certificate and pass the name on.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use kvd_proto::proxy::CLIENT_NAME;

use super::Unidentified;

/// The user of a connection whose certificate has the common name `owner`. A proxy is no user itself, so that clients
/// without a name never get its rights.
pub(super) fn user(
    owner: Option<&String>,
    headers: &HeaderMap,
    proxies: &[String],
) -> Result<Option<String>, Unidentified> {
    let is_proxy = owner.is_some_and(|owner| proxies.contains(owner));
    let Some(told) = headers.get(CLIENT_NAME) else {
        return Ok(owner.filter(|_| !is_proxy).cloned());
    };
    if !is_proxy {
        return Err(Unidentified::Proxy);
    }
    let name = STANDARD.decode(told).ok().and_then(|name| String::from_utf8(name).ok());
    Ok(name.filter(|name| !name.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(owner: Option<&str>, told: Option<&str>) -> Result<Option<String>, Unidentified> {
        let mut headers = HeaderMap::new();
        if let Some(told) = told {
            headers.insert(CLIENT_NAME, STANDARD.encode(told).parse().unwrap());
        }
        user(owner.map(str::to_owned).as_ref(), &headers, &["proxy".to_owned()])
    }

    #[test]
    fn only_a_trusted_proxy_names_others() {
        assert_eq!(found(Some("shop"), None), Ok(Some("shop".to_owned())));
        assert_eq!(found(Some("proxy"), Some("büro ")), Ok(Some("büro ".to_owned())));
        assert_eq!(found(Some("shop"), Some("root")), Err(Unidentified::Proxy));
        assert_eq!(found(None, Some("root")), Err(Unidentified::Proxy));
    }

    #[test]
    fn a_proxy_is_no_user() {
        assert_eq!(found(Some("proxy"), None), Ok(None));
        assert_eq!(found(Some("proxy"), Some("")), Ok(None));
    }
}
