//! The console: read-only web pages about a cluster, which members and `kvctl console` serve under `/console/`.
//!
//! The console is a client. It reads only through gRPC, with the viewer's token, so it has no rules of its own about who
//! may see what. It keeps nothing between two requests.
//!
//! ```text
//!   guard ──> page ──> a screen's `read`, through api ──> its pure `values` ──> a template
//! ```

mod api;
mod chart;
mod guard;
mod link;
mod live;
mod login;
mod moment;
mod page;
mod screens;
mod trouble;
mod units;
mod value;

use std::sync::Arc;

use axum::Router;
use axum::middleware::from_fn_with_state;
use axum::response::Redirect;
use axum::routing::{MethodRouter, get, post};
use http::StatusCode;
use http::header::CONTENT_TYPE;

pub use self::api::Api;
pub use self::guard::Settings;
use self::page::{Console, show};
use self::screens::{Cluster, Key, Keys, Leases, Load};

/// All routes under `/console/`. No layer that allows other origins may be put around them.
pub fn router(api: Api, settings: Settings) -> Router {
    let console = Arc::new(Console::new(api, settings.clone()));
    let not_found = || async { (StatusCode::NOT_FOUND, "the console has no such page\n") };
    Router::new()
        // Relative, because a proxy may serve the member under a path.
        .route("/console", get(|| async { Redirect::temporary("console/") }))
        .route("/console/", get(show::<Cluster>))
        .route("/console/load", get(show::<Load>))
        .route("/console/keys", get(show::<Keys>))
        .route("/console/key", get(show::<Key>))
        .route("/console/leases", get(show::<Leases>))
        .route("/console/changes", get(live::changes))
        .route("/console/login", post(login::log_in))
        .route("/console/style.css", asset("text/css", include_str!("../assets/style.css")))
        .route("/console/script.js", asset("text/javascript", include_str!("../assets/script.js")))
        .route("/console/icon.svg", asset("image/svg+xml", include_str!("../assets/icon.svg")))
        .route("/console/{*other}", get(not_found))
        .with_state(console)
        .route_layer(from_fn_with_state(Arc::new(settings), guard::check))
}

fn asset(kind: &'static str, text: &'static str) -> MethodRouter<Arc<Console>> {
    get(move || async move { ([(CONTENT_TYPE, format!("{kind}; charset=utf-8"))], text) })
}
