//! The console of a member, which calls the member's own gRPC services.

use std::sync::Arc;

use axum::Router;
use axum::routing::get;
use http::{Request, StatusCode, Version};
use kvd_console::{Api, Settings};
use tonic::body::Body;
use tower::ServiceExt as _;

use super::without_certificate;

/// The routes of the console, for these host names besides `localhost` and IP addresses.
pub fn console(grpc: Router, hosts: Vec<String>) -> Router {
    let services = grpc.map_request(|mut request: Request<Body>| {
        *request.version_mut() = Version::HTTP_2;
        if let Some(client) = request.extensions().get::<Arc<kvd_net::Client>>() {
            let client = without_certificate(client);
            request.extensions_mut().insert(client);
        }
        request
    });
    let services = services.map_response(|response| response.map(Body::new));
    kvd_console::router(Api::new(services), Settings { hosts, key: None })
}

/// The routes of a console that is off.
pub fn no_console() -> Router {
    const TEXT: &str = "The console is off on this member. Run `kvctl console` with its endpoint, or start it with --console=on.\n";
    let off = || get(async || (StatusCode::NOT_FOUND, TEXT));
    Router::new()
        .route("/console", off())
        .route("/console/", off())
        .route("/console/{*page}", off())
}
