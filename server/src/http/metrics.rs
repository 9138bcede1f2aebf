//! `/metrics`.

use std::io::Write as _;

use axum::Extension;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE};
use http::{HeaderMap, StatusCode};

use super::Member;
use crate::service::figures;

/// Marks the requests to `--listen-metrics-urls`.
#[derive(Clone, Copy)]
pub(super) struct MetricsPort;

/// The metrics in Prometheus' text format. As in etcd, this does not depend on the `Accept` header: in OpenMetrics,
/// counters would have other names.
pub(super) async fn answer(
    State(Member { node, metrics }): State<Member>,
    port: Option<Extension<MetricsPort>>,
    headers: HeaderMap,
) -> Response {
    let mut text = figures::text(&node, &metrics, &node.measured_status().await);
    // Every client can read this page without a login, and only root may learn what the other users do.
    if port.is_some() || !node.door().auth().enabled {
        text = text.and_then(|text| Ok(text + &metrics.busiest_text()?));
    }
    let content_type = "text/plain; version=0.0.4; charset=utf-8";
    match text {
        Ok(text) if takes_gzip(&headers) => {
            ([(CONTENT_TYPE, content_type), (CONTENT_ENCODING, "gzip")], gzipped(&text))
                .into_response()
        }
        Ok(text) => ([(CONTENT_TYPE, content_type)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

/// Whether the client accepts gzip.
fn takes_gzip(headers: &HeaderMap) -> bool {
    let named = headers.get(ACCEPT_ENCODING).and_then(|named| named.to_str().ok());
    named.into_iter().flat_map(|named| named.split(',')).any(|named| {
        let (name, weight) = named.split_once(';').unwrap_or((named, ""));
        name.trim() == "gzip" && !["q=0", "q=0.0"].contains(&weight.trim())
    })
}

fn gzipped(text: &str) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    // Writing to a Vec cannot fail.
    let _always = encoder.write_all(text.as_bytes());
    encoder.finish().unwrap_or_default()
}
