//! Tells a client why its connection ends, so that the client's user reads the reason.

use super::guard::Endpoint;

/// HTTP/2's code for a connection that is not secure enough.
const INADEQUATE_SECURITY: u32 = 0xc;

/// An empty SETTINGS frame, with which each end of HTTP/2 begins.
const SETTINGS: &[u8] = &[0, 0, 0, 4, 0, 0, 0, 0, 0];

/// The bytes to send before the connection is closed. `why` is one short line.
///
/// Members speak HTTP/2, and get a GOAWAY frame with the reason. Clients get an answer of HTTP/1.1, even if they speak
/// HTTP/2: Go's gRPC library mentions that answer in its error, while after a GOAWAY frame it connects again at once,
/// thousands of times a second.
pub(super) fn farewell(endpoint: Endpoint, why: &str) -> Vec<u8> {
    match endpoint {
        Endpoint::Peer => {
            let bytes = u32::try_from(8 + why.len()).unwrap_or(u32::MAX);
            let mut frames = SETTINGS.to_vec();
            frames.extend_from_slice(&bytes.to_be_bytes()[1..]);
            // GOAWAY on stream 0, after which no request was processed.
            frames.extend_from_slice(&[7, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
            frames.extend_from_slice(&INADEQUATE_SECURITY.to_be_bytes());
            frames.extend_from_slice(why.as_bytes());
            frames
        }
        Endpoint::Client => format!(
            "HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Type: text/plain\r\nContent-Length: {}\r\n\r\n{why}\n",
            why.len() + 1
        )
        .into_bytes(),
    }
}
