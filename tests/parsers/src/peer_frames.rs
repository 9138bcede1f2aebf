//! The frames between members: however the bytes are split, the reader gives what a plain parser of the whole stream
//! gives, and it reserves no memory for bytes that have not arrived.

use bytes::{Buf as _, Bytes};
use futures_util::FutureExt as _;
use kvd_member::peer::frames::Frames;
use kvd_proto::peer::{AppendRequest, Ballot, LogEntry, LogId};
use prost::Message as _;
use tokio::io::{AsyncReadExt as _, duplex};
use tonic::{Code, Status};

use crate::connection::Connection;
use crate::input::{Input, seed};

/// The next message; `None` at the end of the connection.
type Next = Result<Option<AppendRequest>, Code>;

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let id = |index| Some(LogId { term: 2, node: 7, index });
    let entry = |index, bytes| LogEntry {
        log_id: id(index),
        payload: vec![1; bytes].into(),
        ticket_sender: 9,
        ticket_number: index,
    };
    let vote = Some(Ballot { term: 2, node: 7, committed: true });
    let heartbeat = AppendRequest { vote, previous: id(4), committed: id(3), ..Default::default() };
    let append = AppendRequest { entries: vec![entry(5, 0), entry(6, 300)], ..heartbeat.clone() };
    let (one, mut other) = duplex(1 << 16);
    let mut frames = Frames::new(Box::new(one), Bytes::new());
    frames.put(&heartbeat);
    frames.refuse(&Status::failed_precondition("not the leader"));
    frames.put(&append);
    frames.put(&AppendRequest::default());
    frames.flush().now_or_never().expect("all fits").expect("the connection is open");
    drop(frames);
    let mut sent = Vec::new();
    other.read_to_end(&mut sent).now_or_never().expect("it has ended").expect("without an error");
    vec![seed(0, [&sent]), seed(40, [&sent])]
}

/// The mode is the number of bytes that arrived together with the response that began the connection.
pub(crate) fn check(input: Input<'_>) -> bool {
    let (early, later) = input.bytes.split_at(input.bytes.len().min(input.mode.into()));
    let connection = Box::new(Connection::closing(later, input.chunking));
    let mut frames = Frames::new(connection, Bytes::copy_from_slice(early));
    let expected = parse(input.bytes);
    for expected in &expected {
        let found: Result<Option<AppendRequest>, _> =
            frames.next().now_or_never().expect("no read waits");
        assert_eq!(found.map_err(|status| status.code()), *expected);
    }
    expected.last() == Some(&Ok(None))
}

/// All results up to the end of the connection, or up to an incomplete frame.
fn parse(mut bytes: &[u8]) -> Vec<Next> {
    let mut results = Vec::new();
    while !bytes.is_empty() {
        let length = bytes.try_get_u32().ok();
        let Some(frame) = length.and_then(|length| bytes.split_off(..length as usize)) else {
            results.push(Err(Code::Unavailable));
            return results;
        };
        results.push(match frame {
            [] => Err(Code::Unavailable),
            [0, body @ ..] => AppendRequest::decode(body).map(Some).map_err(|_| Code::Unavailable),
            [code, ..] => Err(i32::from(*code).into()),
        });
    }
    results.push(Ok(None));
    results
}
