//! The patch of `:authority` in HTTP/2 frames, with the HTTP/2 library as the judge.
//!
//! - The result does not depend on how the bytes are split.
//! - Only the payloads of HEADERS frames change, and none does if the library accepts all requests anyway.
//! - With any authority in any encoding, the library accepts the request and finds its other headers unchanged.

use std::iter;

use futures_util::FutureExt as _;
use http::request::Parts;
use http::uri::Authority;
use kvd_net::listen::Lenient;
use tokio::io::AsyncReadExt as _;

use crate::connection::Connection;
use crate::input::{Input, WHOLE, seed};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEAD_BYTES: usize = 9;

/// Types of frames.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;

/// Flags of a HEADERS frame.
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;
const PRIORITY: u8 = 0x20;

/// Bits of the mode, beside the two flags above. Without `FRAMES`, the input is an authority, and they encode it.
const FRAMES: u8 = 1;
const HUFFMAN: u8 = 2;
const INDEXED: u8 = 4;
const LITERAL_NAME: u8 = 0x10;

/// Longer authorities could push other headers out of the library's table, or not fit into a frame.
const AUTHORITY_BYTES_MAX: usize = 3000;

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let modes = [0, HUFFMAN | INDEXED, LITERAL_NAME | PADDED, HUFFMAN | LITERAL_NAME | PRIORITY];
    let authorities: [&[u8]; 3] = [b"127.0.0.1:2379", b"/run/etcd.sock", b"[::1]:2379,b:2379"];
    let pairs = modes.into_iter().flat_map(|mode| authorities.map(|authority| (mode, authority)));
    let both = |(mode, authority)| {
        [seed(mode, [authority]), seed(FRAMES, [two_requests(mode, authority)])]
    };
    pairs.flat_map(both).collect()
}

pub(crate) fn check(input: Input<'_>) -> bool {
    if input.mode & FRAMES != 0 {
        return check_frames(input.bytes, input.chunking);
    }
    let authority = input.bytes;
    // An empty value in the table has no valid replacement of its length.
    if authority.len() > AUTHORITY_BYTES_MAX || authority.is_empty() && input.mode & INDEXED != 0 {
        return false;
    }
    let requests = requests(&patched(&two_requests(input.mode, authority), input.chunking));
    assert_eq!(requests.len(), 2, "the library refuses a request");
    for request in requests {
        assert_eq!((request.method.as_str(), request.uri.path()), ("POST", "/"));
        assert!(request.headers.len() == 1 && request.headers["a"] == "b", "{request:?}");
        if let Ok(valid) = Authority::try_from(authority) {
            assert_eq!(request.uri.authority().map(Authority::as_str), Some(valid.as_str()));
        }
    }
    true
}

fn check_frames(sent: &[u8], chunking: u8) -> bool {
    let passed = patched(sent, chunking);
    assert_eq!(passed, patched(sent, WHOLE), "the result depends on the chunks");
    let (before, after) = (frames(sent), frames(&passed));
    assert_eq!(before.len(), after.len(), "a frame has a wrong length");
    let is_headers = |frame: &[u8]| frame.len() >= HEAD_BYTES && frame[3] == HEADERS;
    for (before, after) in iter::zip(&before, &after) {
        let same_head = || before[3..HEAD_BYTES] == after[3..HEAD_BYTES];
        assert!(before == after || is_headers(before) && same_head(), "another frame changed");
    }
    let begun = before.iter().filter(|frame| is_headers(frame)).count();
    assert!(passed == sent || requests(sent).len() < begun, "a valid request changed");
    begun > 0 && requests(&passed).len() == begun
}

/// The frames that the library gets if a client sends these.
fn patched(frames: &[u8], chunking: u8) -> Vec<u8> {
    let connection = Connection::closing(&[PREFACE, frames].concat(), chunking);
    let (mut lenient, mut passed) = (Lenient::new(connection, PREFACE.len()), Vec::new());
    lenient.read_to_end(&mut passed).now_or_never().expect("no read waits").expect("none fails");
    passed.strip_prefix(PREFACE).expect("the preface passes").to_vec()
}

/// The requests that the library accepts.
fn requests(frames: &[u8]) -> Vec<Parts> {
    let connection = Connection::waiting(&[PREFACE, frames].concat(), WHOLE);
    let server = h2::server::handshake(connection).now_or_never();
    let mut server = server.expect("the preface is there").expect("it is valid");
    let accepted = iter::from_fn(|| server.accept().now_or_never()??.ok());
    accepted.map(|(request, _response)| request.into_parts().0).collect()
}

/// Splits bytes into frames; the last one may be incomplete.
fn frames(mut bytes: &[u8]) -> Vec<&[u8]> {
    let next = || {
        let length = bytes.iter().take(3).fold(0, |length, byte| length << 8 | usize::from(*byte));
        bytes.split_off(..bytes.len().min(HEAD_BYTES + length)).filter(|frame| !frame.is_empty())
    };
    iter::from_fn(next).collect()
}

/// Two requests with this authority and the header `a: b`. The second one refers to what the first added to the table.
fn two_requests(mode: u8, authority: &[u8]) -> Vec<u8> {
    let text = |text| string(text, mode & HUFFMAN != 0);
    let kind = if mode & INDEXED != 0 { 0x40 } else { 0 };
    let literal = match mode & LITERAL_NAME {
        0 => [vec![kind | 1], text(authority)].concat(),
        _ => [vec![kind], text(b":authority"), text(authority)].concat(),
    };
    let request = |stream, authority: &[u8], header: &[u8]| {
        let (length, padding): (&[u8], &[u8]) =
            if mode & PADDED != 0 { (&[2], &[0, 0]) } else { (&[], &[]) };
        let priority: &[u8] = if mode & PRIORITY != 0 { &[0, 0, 0, 0, 9] } else { &[] };
        // `:method: POST`, `:scheme: http` and `:path: /`.
        let payload = [length, priority, &[0x83, 0x86, 0x84], authority, header, padding].concat();
        frame(HEADERS, END_HEADERS | mode & (PADDED | PRIORITY), stream, &payload)
    };
    // The newest entry of the table has the index 62.
    let again = if mode & INDEXED != 0 { vec![0x80 | 63] } else { literal.clone() };
    [
        frame(SETTINGS, 0, 0, &[]),
        request(1, &literal, &[0x40, 1, b'a', 1, b'b']),
        frame(DATA, 1, 1, b"data"),
        request(3, &again, &[0x80 | 62]),
    ]
    .concat()
}

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    let [.., high, middle, low] = payload.len().to_be_bytes();
    [&[high, middle, low, kind, flags, 0, 0, 0, stream], payload].concat()
}

/// A string as HPACK encodes it.
fn string(text: &[u8], is_huffman: bool) -> Vec<u8> {
    let mut bytes = Vec::new();
    match is_huffman {
        true => httlib_huffman::encode(text, &mut bytes).expect("each byte has a code"),
        false => bytes.extend(text),
    }
    let mut string = vec![u8::from(is_huffman) << 7 | bytes.len().min(0x7f).to_le_bytes()[0]];
    if let Some(rest) = bytes.len().checked_sub(0x7f) {
        // The rest of a long length is a varint, as in protobuf.
        prost::encode_length_delimiter(rest, &mut string).expect("a vector grows");
    }
    [string, bytes].concat()
}
