//! A gRPC call to a router in this process.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use http::header::{AUTHORIZATION, CONTENT_TYPE, TE};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Version};
use http_body_util::BodyExt;
use kvd_member::budget::holding;
use kvd_net::Client;
use tonic::Status;
use tower::ServiceExt;

use crate::http::without_certificate;
use crate::service::entrance::Entrance;

/// Prefix of HTTP headers that carry gRPC metadata, in requests and answers.
const METADATA: &str = "grpc-metadata-";

/// Bytes before a message: the compression flag and the length.
const FRAME_HEAD_BYTES: usize = 5;

/// A running call.
pub(super) struct Call {
    /// Metadata of the answer, as HTTP headers.
    pub(super) headers: HeaderMap,
    body: Body,
    /// The last piece of the answer, which holds its share of the budget.
    piece: Bytes,
    /// Bytes of `piece` that are in `buffer`, or were.
    read: usize,
    buffer: BytesMut,
    ended: bool,
}

impl Call {
    /// Starts a call. Returns an error if the call is refused at once.
    pub(super) async fn begin(
        grpc: Router,
        path: &str,
        head: &Parts,
        messages: Body,
    ) -> Result<Self, Status> {
        let mut request = Request::new(messages);
        *request.method_mut() = Method::POST;
        *request.version_mut() = Version::HTTP_2;
        *request.uri_mut() =
            path.parse().map_err(|_unparsable| Status::internal("no path of a call"))?;
        *request.headers_mut() = metadata(&head.headers);
        if let Some(client) = head.extensions.get::<Arc<Client>>() {
            request.extensions_mut().insert(without_certificate(client));
        }
        if let Some(entrance) = head.extensions.get::<Entrance>() {
            request.extensions_mut().insert(entrance.clone());
        }
        let response = match grpc.oneshot(request).await {
            Ok(response) => response,
            Err(impossible) => match impossible {},
        };
        if let Some(status) = Status::from_header_map(response.headers())
            && status.code() != tonic::Code::Ok
        {
            return Err(status);
        }
        let (head, body) = response.into_parts();
        let (headers, piece, buffer) = (as_headers(&head.headers), Bytes::new(), BytesMut::new());
        Ok(Self { headers, body, piece, read: 0, buffer, ended: false })
    }

    /// The length of the next answer, whose bytes follow; `None` after the call has ended successfully.
    pub(super) async fn next_length(&mut self) -> Result<Option<usize>, Status> {
        if self.buffer.is_empty() {
            // Most streams are idle for long.
            self.buffer = BytesMut::new();
        }
        if !self.fill(1).await? {
            return Ok(None);
        }
        Ok(Some(self.take(FRAME_HEAD_BYTES).await?.split_off(1).get_u32() as usize))
    }

    /// The next bytes of an answer, which stay unread.
    pub(super) async fn peek(&mut self, length: usize) -> Result<&[u8], Status> {
        match self.fill(length).await? {
            true => Ok(&self.buffer[..length]),
            false => Err(Status::internal("the call ended within an answer")),
        }
    }

    /// Reads the next bytes of an answer.
    pub(super) async fn take(&mut self, length: usize) -> Result<Bytes, Status> {
        self.peek(length).await?;
        Ok(self.buffer.split_to(length).freeze())
    }

    /// Text that was made of the last bytes. It keeps their share of the budget until it is sent.
    pub(super) fn counted(&self, text: Vec<u8>) -> Bytes {
        holding(text.into(), self.piece.clone())
    }

    /// Buffers this many bytes. Returns false if the call has ended successfully before.
    async fn fill(&mut self, length: usize) -> Result<bool, Status> {
        while self.buffer.len() < length {
            let rest = &self.piece[self.read..];
            if !rest.is_empty() {
                let wanted = rest.len().min(length - self.buffer.len());
                self.buffer.extend_from_slice(&rest[..wanted]);
                self.read += wanted;
                continue;
            }
            (self.piece, self.read) = (Bytes::new(), 0);
            if self.ended {
                return Ok(false);
            }
            let frame = match self.body.frame().await {
                None => return Err(Status::internal("the answer ended without a status")),
                Some(Err(error)) => return Err(Status::from_error(Box::new(error))),
                Some(Ok(frame)) => frame,
            };
            match frame.into_data() {
                Ok(data) => self.piece = data,
                Err(trailers) => {
                    let trailers = trailers.into_trailers().unwrap_or_default();
                    match Status::from_header_map(&trailers) {
                        Some(status) if status.code() != tonic::Code::Ok => return Err(status),
                        _ => self.ended = true,
                    }
                }
            }
        }
        Ok(true)
    }
}

/// Frames a message for a gRPC body.
pub(super) fn framed(message: &[u8]) -> Result<Bytes, Status> {
    let length = u32::try_from(message.len())
        .map_err(|_too_long| Status::resource_exhausted("the message is longer than 4 GiB"))?;
    let mut frame = BytesMut::with_capacity(FRAME_HEAD_BYTES + message.len());
    frame.put_u8(0);
    frame.put_u32(length);
    frame.put_slice(message);
    Ok(frame.freeze())
}

/// The headers of an HTTP request that are passed on as metadata.
fn metadata(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    metadata.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    metadata.insert(TE, HeaderValue::from_static("trailers"));
    for (name, value) in headers {
        let name = match name.as_str().strip_prefix(METADATA) {
            Some(name) => HeaderName::from_bytes(name.as_bytes()).ok(),
            None if *name == AUTHORIZATION || name == "grpc-timeout" => Some(name.clone()),
            None => None,
        };
        if let Some(name) = name
            && name != CONTENT_TYPE
            && name != TE
        {
            metadata.append(name, value.clone());
        }
    }
    metadata
}

fn as_headers(metadata: &HeaderMap) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in metadata {
        if name.as_str().starts_with("grpc-") || name == "date" {
            continue;
        }
        if let Ok(name) = HeaderName::from_bytes(format!("{METADATA}{name}").as_bytes()) {
            headers.append(name, value.clone());
        }
    }
    headers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_metadata() {
        let headers = [
            ("authorization", "token"),
            ("grpc-metadata-hasleader", "true"),
            ("grpc-metadata-content-type", "text/html"),
            ("grpc-timeout", "1S"),
            ("cookie", "x"),
        ];
        let headers = headers
            .into_iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        let metadata = metadata(&headers.collect());
        assert_eq!(metadata["authorization"], "token");
        assert_eq!(metadata["hasleader"], "true");
        assert_eq!(metadata["content-type"], "application/grpc");
        assert_eq!(metadata["grpc-timeout"], "1S");
        assert!(!metadata.contains_key("cookie"));
    }
}
