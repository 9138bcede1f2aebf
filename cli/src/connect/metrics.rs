//! Reads the metrics of a member, which it serves as text at `/metrics` on its port for clients.

use std::error::Error;

use bytes::Bytes;
use http::Request;
use http::header::HOST;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::body::Body;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use kvd_client::Client;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tower::ServiceExt as _;

use super::address;
use super::encryption::Encryption;

/// More than any member answers.
const ANSWER_BYTES_MAX: usize = 16 << 20;

/// Why there are no metrics.
type Failed = Box<dyn Error + Send + Sync>;

/// Reads the metrics of the member at `endpoint`. The client must have only this endpoint.
///
/// An encrypted connection speaks HTTP/2, so the client's own one is used. Without encryption, etcd's HTTP/2 is for gRPC
/// alone, and the metrics need HTTP/1.1.
pub(crate) async fn read(
    encryption: &Encryption,
    client: &Client,
    endpoint: &str,
) -> Result<String, Failed> {
    get(encryption, client, endpoint, "/metrics").await
}

/// The same for another route. If the response is no success, the error's text is its status.
pub(crate) async fn get(
    encryption: &Encryption,
    client: &Client,
    endpoint: &str,
    route: &str,
) -> Result<String, Failed> {
    let url = encryption.url(endpoint).ok_or("the endpoint is malformed")?;
    let (scheme, address, path) = address::parts(&url);
    let path = format!("{path}{route}");
    if encryption.covers(endpoint) {
        let request = Request::get(path).body(tonic::body::Body::empty())?;
        return text(client.channel().oneshot(request).await?).await;
    }
    match scheme {
        "unix" => ask(UnixStream::connect(address).await?, "localhost", &path).await,
        _ => ask(TcpStream::connect(address).await?, address, &path).await,
    }
}

async fn ask(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    host: &str,
    path: &str,
) -> Result<String, Failed> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // It ends with the sender. An error also reaches the request.
    tokio::spawn(connection);
    let request = Request::get(path).header(HOST, host).body(Empty::<Bytes>::new())?;
    text(sender.send_request(request).await?).await
}

async fn text<B: Body<Error: Into<Failed>>>(answer: http::Response<B>) -> Result<String, Failed> {
    if !answer.status().is_success() {
        return Err(answer.status().to_string().into());
    }
    let body = Limited::new(answer.into_body(), ANSWER_BYTES_MAX).collect().await?;
    Ok(String::from_utf8_lossy(&body.to_bytes()).into_owned())
}

/// The value of a metric without labels.
pub(crate) fn value(text: &str, name: &str) -> Option<f64> {
    let line = |line: &str| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok();
    text.lines().find_map(line)
}

/// The least value of a metric with labels.
pub(crate) fn least(text: &str, name: &str) -> Option<f64> {
    let value = |line: &str| {
        let labelled = line.strip_prefix(name)?.strip_prefix('{')?;
        // A label may have blanks.
        labelled.rsplit_once("} ")?.1.trim().parse().ok()
    };
    text.lines().filter_map(value).reduce(f64::min)
}

/// The value of a metric's only label.
pub(crate) fn label(text: &str, name: &str) -> Option<String> {
    let labelled = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('{'))?;
    labelled.split('"').nth(1).map(str::to_owned)
}

/// The two labels' values and the value of each series of a metric with two labels.
pub(crate) fn pairs(text: &str, name: &str) -> Vec<(String, String, f64)> {
    let series = |line: &str| {
        let (labels, value) = line.strip_prefix(name)?.strip_prefix('{')?.rsplit_once("} ")?;
        let mut labels = labels.split('"').skip(1).step_by(2).map(str::to_owned);
        Some((labels.next()?, labels.next()?, value.trim().parse().ok()?))
    };
    text.lines().filter_map(series).collect()
}

/// The mean of a histogram for each value of its only label.
pub(crate) fn means(text: &str, name: &str) -> Vec<(String, f64)> {
    let mean = |line: &str| {
        let (label, sum) = line.strip_prefix(name)?.strip_prefix("_sum")?.rsplit_once(' ')?;
        let count = value(text, &format!("{name}_count{label}")).filter(|count| *count > 0.0)?;
        Some((label.split('"').nth(1)?.to_owned(), sum.parse::<f64>().ok()? / count))
    };
    text.lines().filter_map(mean).collect()
}

/// The buckets of a histogram without further labels: upper limits, and how many values are not above them.
pub(crate) fn buckets(text: &str, name: &str) -> Vec<(f64, f64)> {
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
