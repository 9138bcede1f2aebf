//! HTTP besides gRPC: health, version, metrics, the JSON gateway and the console.

mod access;
mod console;
mod gateway;
mod health;
mod metrics;
mod roles;
pub(crate) mod starting;
mod vars;
mod version;

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use http::header::{ALLOW, CONTENT_TYPE, LOCATION, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderName, StatusCode};
use kvd_member::node::Node;
use kvd_net::Client;
use kvd_telemetry::metrics::Metrics;

pub use self::access::Access;
pub use self::console::{console, no_console};
use crate::grpc::limits::{GRPC_OVERHEAD_BYTES, txn_parts_max};
use crate::grpc::request_message::Intake;

/// The headers that Go's HTTP server sends with plain text.
const PLAIN: [(HeaderName, &str); 2] =
    [(CONTENT_TYPE, "text/plain; charset=utf-8"), (X_CONTENT_TYPE_OPTIONS, "nosniff")];

/// The parts of the member that the routes use.
#[derive(Clone)]
struct Member {
    node: Arc<Node>,
    metrics: Arc<Metrics>,
}

/// All HTTP routes of client URLs. With the gRPC services, this includes the JSON gateway.
pub fn router(
    node: Arc<Node>,
    metrics: Arc<Metrics>,
    access: Access,
    grpc: Option<Router>,
) -> Router {
    let intake = Intake {
        budgets: Arc::clone(node.budgets()),
        bytes_max: node.limits().request_bytes_max.saturating_add(GRPC_OVERHEAD_BYTES),
        txn_parts_max: Some(txn_parts_max(node.limits().txn_ops_max)),
    };
    let routes = shared_routes()
        .route("/version", get(version::answer).fallback(only_get))
        .route("/debug/vars", get(vars::answer).fallback(only_get))
        .with_state(Member { node, metrics });
    let routes = match grpc {
        Some(grpc) => routes.merge(gateway::router(grpc, intake)),
        None => routes,
    };
    routes
        .fallback(not_found)
        .layer(from_fn(with_single_slashes))
        .layer(from_fn_with_state(access, access::control))
}

/// The client of an HTTP request, for the gRPC calls that are made for it. As in etcd, its certificate names no user here.
fn without_certificate(client: &Client) -> Arc<Client> {
    Arc::new(Client { common_name: None, ..client.clone() })
}

/// Redirects `//health` to `/health` like Go's server, because clients append paths to base URLs that end with a slash.
async fn with_single_slashes(request: Request, next: Next) -> Response {
    let uri = request.uri();
    if !uri.path().contains("//") {
        return next.run(request).await;
    }
    let mut meant = String::new();
    for part in uri.path().split('/').filter(|part| !part.is_empty()) {
        meant.extend(["/", part]);
    }
    if uri.path().ends_with('/') {
        meant.push('/');
    }
    if let Some(query) = uri.query() {
        meant.extend(["?", query]);
    }
    (StatusCode::TEMPORARY_REDIRECT, [(LOCATION, meant)]).into_response()
}

/// The HTTP routes of a port that serves gRPC only: none.
pub fn nothing() -> Router {
    Router::new().fallback(not_found)
}

/// Whether the member is alive, as `/livez` reports it: reads work, or the member refuses them on purpose.
pub async fn is_alive(node: &Node) -> bool {
    health::is_alive(node).await
}

/// The routes of metrics URLs.
pub fn metrics_router(node: Arc<Node>, metrics: Arc<Metrics>) -> Router {
    let routes = shared_routes().with_state(Member { node, metrics }).fallback(not_found);
    routes.layer(from_fn(with_single_slashes)).layer(axum::Extension(metrics::MetricsPort))
}

fn shared_routes() -> Router<Member> {
    Router::new()
        .route("/health", get(health::health).fallback(only_get))
        .route("/livez", get(health::livez).fallback(only_get))
        .route("/livez/{check}", get(health::livez_one).fallback(only_get))
        .route("/readyz", get(health::readyz).fallback(only_get))
        .route("/readyz/{check}", get(health::readyz_one).fallback(only_get))
        .route("/metrics", get(metrics::answer).fallback(only_get))
        .route("/role/leader", get(roles::leader).fallback(only_get))
        .route("/role/voter", get(roles::voter).fallback(only_get))
}

/// The answer to any method other than GET.
async fn only_get() -> impl IntoResponse {
    (StatusCode::METHOD_NOT_ALLOWED, [(ALLOW, "GET")], PLAIN, "Method Not Allowed\n")
}

/// The answer to an unknown path, the same as from etcd's HTTP server.
async fn not_found() -> Response {
    (StatusCode::NOT_FOUND, PLAIN, "404 page not found\n").into_response()
}

#[cfg(test)]
mod tests {
    use std::slice::from_ref;

    use axum::body::Body;
    use http::Method;
    use http::header::{ACCESS_CONTROL_ALLOW_ORIGIN, HOST, ORIGIN, UPGRADE};
    use tower::ServiceExt;

    use super::*;

    async fn ask(access: Access, method: Method, path: &str) -> Response {
        let hello = get(|| async { "hello" }).fallback(only_get);
        let router = Router::new().route("/health", hello).fallback(not_found);
        let router = router.layer(from_fn_with_state(access, access::control));
        let request = Request::builder().method(method).uri(path);
        let request = request.header(HOST, "kvd.example:2379").header(ORIGIN, "http://page");
        router.oneshot(request.body(Body::empty()).unwrap()).await.unwrap()
    }

    /// As in etcd: GET only, OPTIONS for browsers, and any origin unless `--cors` names some.
    #[tokio::test]
    async fn methods_and_origins() {
        let all = Access::new("*", "*");
        let answer = ask(all.clone(), Method::GET, "/health").await;
        assert_eq!(answer.status(), StatusCode::OK);
        assert_eq!(answer.headers()[ACCESS_CONTROL_ALLOW_ORIGIN], "*");
        let answer = ask(all.clone(), Method::POST, "/health").await;
        assert_eq!(answer.status(), StatusCode::METHOD_NOT_ALLOWED);
        assert_eq!(answer.headers()[ALLOW], "GET");
        assert_eq!(ask(all.clone(), Method::OPTIONS, "/anywhere").await.status(), StatusCode::OK);
        assert_eq!(ask(all, Method::GET, "/anywhere").await.status(), StatusCode::NOT_FOUND);

        let named = Access::new("http://other,http://page", "kvd.example");
        let answer = ask(named, Method::GET, "/health").await;
        assert_eq!(answer.headers()[ACCESS_CONTROL_ALLOW_ORIGIN], "http://page");
        let answer = ask(Access::new("http://other", "*"), Method::GET, "/health").await;
        assert!(!answer.headers().contains_key(ACCESS_CONTROL_ALLOW_ORIGIN));
    }

    #[tokio::test]
    async fn slashes_too_many_lead_to_the_same_place() {
        let router = Router::new().route("/health", get(|| async { "hello" })).fallback(not_found);
        let router = router.layer(from_fn(with_single_slashes));
        let ask = async |path: &str| {
            let request = Request::builder().uri(path).body(Body::empty()).unwrap();
            router.clone().oneshot(request).await.unwrap()
        };
        assert_eq!(ask("/health").await.status(), StatusCode::OK);
        let answer = ask("//health?serializable=true").await;
        assert_eq!(answer.status(), StatusCode::TEMPORARY_REDIRECT);
        assert_eq!(answer.headers()[LOCATION], "/health?serializable=true");
        assert_eq!(ask("//").await.headers()[LOCATION], "/");
    }

    /// Requests that a browser sends for any page, without asking the server first.
    #[tokio::test]
    async fn strange_pages_change_nothing() {
        let sent = async |origins, method, headers: &[(HeaderName, &str)]| {
            let access = Access::new(origins, "*");
            let router = Router::new().fallback(|| async { "done" });
            let router = router.layer(from_fn_with_state(access, access::control));
            let mut request = Request::builder().method(method).header(HOST, "kvd.example:2379");
            for (name, value) in headers {
                request = request.header(name, *value);
            }
            router.oneshot(request.body(Body::empty()).unwrap()).await.unwrap().status()
        };
        let strange = (ORIGIN, "http://page");
        let socket = [strange.clone(), (UPGRADE, "websocket")];
        let own = [(ORIGIN, "http://kvd.example:2379")];
        assert_eq!(sent("http://other", Method::POST, from_ref(&strange)).await, 403);
        assert_eq!(sent("http://other", Method::POST, &[(ORIGIN, "null")]).await, 403);
        assert_eq!(sent("http://other", Method::GET, &socket).await, 403);
        assert_eq!(sent("http://other", Method::GET, from_ref(&strange)).await, 200);
        assert_eq!(sent("http://other", Method::POST, &own).await, 200);
        assert_eq!(sent("http://other", Method::POST, &[]).await, 200, "no page");
        assert_eq!(sent("http://other,http://page", Method::GET, &socket).await, 200);
        assert_eq!(sent("*", Method::POST, &[strange]).await, 200);
    }

    #[tokio::test]
    async fn a_host_that_is_not_named_is_refused() {
        let answer = ask(Access::new("*", "localhost"), Method::GET, "/health").await;
        assert_eq!(answer.status(), StatusCode::MISDIRECTED_REQUEST);
    }

    /// HTTP/2 requests have the host in the URI, not in a header.
    #[tokio::test]
    async fn a_host_is_known_by_the_address() {
        let access = Access::new("http://other", "kvd");
        let router = Router::new().fallback(|| async { "done" });
        let router = router.layer(from_fn_with_state(access, access::control));
        let request = Request::post("http://kvd:2379/").header(ORIGIN, "http://kvd:2379");
        let answer = router.oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
        assert_eq!(answer.status(), StatusCode::OK);
    }

    #[test]
    fn hosts_are_known_however_they_are_written() {
        let access = Access::new("*", "localhost, ::1, [::2]");
        for good in ["localhost", "localhost:2379", "[::1]", "[::1]:2379", "[::2]:2379"] {
            assert!(access.may_call(good), "{good}");
        }
        for bad in ["", "example.org", "[::3]:2379", "localhost.example.org:2379"] {
            assert!(!access.may_call(bad), "{bad}");
        }
    }
}
