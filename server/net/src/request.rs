//! Properties of a request on which a member and the gateway must agree.

use axum::extract::Request;
use http::uri::Authority;
use http::{Version, header};

/// Whether a request is gRPC. gRPC needs HTTP/2, which web pages cannot use on a port without TLS. Any other request
/// with gRPC's content type is checked like a request of a web page.
pub fn is_grpc(request: &Request) -> bool {
    let content_type = request.headers().get(header::CONTENT_TYPE);
    request.version() == Version::HTTP_2
        && content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

/// The host that a request names. In HTTP/2 it is part of the URI.
pub fn host(request: &Request) -> &str {
    let header = || request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    request.uri().authority().map(Authority::as_str).or_else(header).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    #[test]
    fn grpc_is_known_by_its_type_and_http_2() {
        let request = |version, kind| {
            let request = Request::builder().version(version).header(header::CONTENT_TYPE, kind);
            request.body(Body::empty()).unwrap()
        };
        assert!(is_grpc(&request(Version::HTTP_2, "application/grpc+proto")));
        assert!(!is_grpc(&request(Version::HTTP_2, "application/json")));
        assert!(!is_grpc(&request(Version::HTTP_11, "application/grpc")));
    }
}
