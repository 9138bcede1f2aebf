//! Reads the message of a call that has only one. Usually it arrives in one piece, and is then not copied.

use std::io::Read as _;
use std::pin::pin;

use bytes::{Buf as _, Bytes, BytesMut};
use flate2::read::GzDecoder;
use http::HeaderMap;
use http_body::Body;
use http_body_util::BodyExt as _;
use tonic::Status;
use tonic::metadata::MetadataValue;

use super::messages::{self, PREFIX_BYTES};

/// The message, uncompressed, once the client has ended its request. It may have up to `bytes_max` bytes, both before and
/// after decompression.
pub(super) async fn read(
    headers: &HeaderMap,
    body: impl Body<Data = Bytes, Error = axum::Error>,
    bytes_max: usize,
) -> Result<Bytes, Status> {
    let may_be_gzip = names_gzip(headers)?;
    let mut incoming = Incoming { body: pin!(body), unread: Bytes::new() };
    let missing = || Status::internal("Missing request message.");
    let mut prefix = incoming.take(PREFIX_BYTES).await?.ok_or_else(missing)?;
    let (flag, length) = (prefix.get_u8(), prefix.get_u32() as usize);
    if flag > u8::from(may_be_gzip) {
        let reason = format!("grpc: compressed flag {flag} does not fit the call's grpc-encoding");
        return Err(Status::internal(reason));
    }
    if length > bytes_max {
        return Err(messages::too_large(length, bytes_max));
    }
    let message = incoming.take(length).await?.ok_or_else(missing)?;
    // A stream that is answered before its end would be reset.
    while incoming.next().await?.is_some() {}
    if flag == 0 { Ok(message) } else { decompress(&message, bytes_max) }
}

/// Whether the headers announce compression. Any kind but gzip is refused.
fn names_gzip(headers: &HeaderMap) -> Result<bool, Status> {
    match headers.get("grpc-encoding").map(|name| name.as_bytes()) {
        None | Some(b"identity") => Ok(false),
        Some(b"gzip") => Ok(true),
        Some(other) => {
            let other = String::from_utf8_lossy(other);
            let reason = format!("Content is compressed with `{other}` which isn't supported");
            let mut refused = Status::unimplemented(reason);
            let accepted = MetadataValue::from_static("gzip,identity");
            refused.metadata_mut().insert("grpc-accept-encoding", accepted);
            Err(refused)
        }
    }
}

fn decompress(compressed: &[u8], bytes_max: usize) -> Result<Bytes, Status> {
    let mut message = Vec::new();
    let mut limited = GzDecoder::new(compressed).take((bytes_max as u64).saturating_add(1));
    match limited.read_to_end(&mut message) {
        Ok(length) if length <= bytes_max => Ok(message.into()),
        Ok(_) => Err(messages::too_large_uncompressed(bytes_max)),
        Err(error) => {
            Err(Status::internal(format!("grpc: failed to decompress the message: {error}")))
        }
    }
}

/// The bytes of a request, which may be cut anywhere.
struct Incoming<B> {
    body: B,
    /// The rest of the last piece.
    unread: Bytes,
}

impl<B: Body<Data = Bytes, Error = axum::Error> + Unpin> Incoming<B> {
    /// The next `length` bytes; `None` if the request ends before.
    async fn take(&mut self, length: usize) -> Result<Option<Bytes>, Status> {
        let mut joined = BytesMut::new();
        while joined.len() + self.unread.len() < length {
            if !self.unread.is_empty() {
                joined.reserve(length - joined.len());
                joined.extend_from_slice(&self.unread);
            }
            let Some(piece) = self.next().await? else { return Ok(None) };
            self.unread = piece;
        }
        let last = self.unread.split_to(length - joined.len());
        if joined.is_empty() {
            return Ok(Some(last));
        }
        joined.extend_from_slice(&last);
        Ok(Some(joined.freeze()))
    }

    /// The next piece; `None` at the end of the request.
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let frame = self.body.frame().await.transpose();
        let frame = frame.map_err(|error| Status::from_error(error.into_inner()))?;
        Ok(frame.and_then(|frame| frame.into_data().ok()))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use futures_util::{FutureExt as _, stream};
    use tonic::Code;

    use super::*;

    const BYTES_MAX: usize = 100;

    fn framed(flag: u8, message: &[u8]) -> Bytes {
        [&[flag], &messages::prefix(message.len() as u64)[1..], message].concat().into()
    }

    fn gzip(message: &[u8]) -> Bytes {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
        encoder.write_all(message).unwrap();
        framed(1, &encoder.finish().unwrap())
    }

    fn read_pieces(encoding: Option<&str>, pieces: Vec<Bytes>) -> Result<Bytes, Status> {
        let mut headers = HeaderMap::new();
        if let Some(encoding) = encoding {
            headers.insert("grpc-encoding", encoding.parse().unwrap());
        }
        let pieces = stream::iter(pieces.into_iter().map(Ok::<_, axum::Error>));
        read(&headers, axum::body::Body::from_stream(pieces), BYTES_MAX).now_or_never().unwrap()
    }

    #[test]
    fn a_message_is_read_however_it_is_cut() {
        let longest: Vec<u8> = (0..100).collect();
        for message in [&b""[..], b"a", &longest] {
            let bytes = framed(0, message);
            for size in 1..=bytes.len() {
                let pieces = bytes.chunks(size).flat_map(|it| [bytes.slice_ref(it), Bytes::new()]);
                assert_eq!(read_pieces(None, pieces.collect()).unwrap(), message, "{size}");
            }
        }
    }

    #[test]
    fn a_message_in_one_piece_is_not_copied() {
        let bytes = framed(0, b"message");
        let message = read_pieces(None, vec![bytes.clone()]).unwrap();
        assert_eq!(message.as_ptr(), bytes[PREFIX_BYTES..].as_ptr());
    }

    #[test]
    fn a_client_that_names_gzip_need_not_use_it() {
        for bytes in [gzip(&[7; BYTES_MAX]), framed(0, &[7; BYTES_MAX])] {
            assert_eq!(read_pieces(Some("gzip"), vec![bytes]).unwrap(), &[7; BYTES_MAX][..]);
        }
    }

    #[test]
    fn malformed_and_large_messages_are_refused() {
        let large = [7; BYTES_MAX + 1];
        let cases = [
            (None, Bytes::new(), Code::Internal, "Missing"),
            (None, framed(0, b"abc").slice(..3), Code::Internal, "Missing"),
            (None, framed(0, b"abc").slice(..7), Code::Internal, "Missing"),
            (None, gzip(b"abc"), Code::Internal, "flag 1"),
            (Some("gzip"), framed(2, b"abc"), Code::Internal, "flag 2"),
            (Some("gzip"), framed(1, b"abc"), Code::Internal, "decompress"),
            (Some("zstd"), framed(0, b"abc"), Code::Unimplemented, "`zstd`"),
            // The length alone is enough to refuse it.
            (None, framed(0, &large).slice(..5), Code::ResourceExhausted, "(101 vs. 100)"),
            (Some("gzip"), gzip(&large), Code::ResourceExhausted, "larger than max 100"),
        ];
        for (encoding, bytes, code, text) in cases {
            let refused = read_pieces(encoding, vec![bytes]).unwrap_err();
            assert!(refused.code() == code && refused.message().contains(text), "{refused:?}");
        }
    }
}
