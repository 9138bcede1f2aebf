//! The Watch service's messages.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use kvd_core::ids::Revision;
use kvd_core::range::KeyRange;
use kvd_member::node::Header;
use kvd_member::watch::{Batch, Create, Framing, Interest, Message, WatchId};
use kvd_proto::etcdserverpb as pb;
use pb::watch_create_request::FilterType;
use prost::Message as _;

use super::header;
use crate::grpc::many_messages::Outgoing;

/// A watch to create, or the reason why it is refused. As in etcd, a watch without a key begins at the first key.
pub(crate) fn create(request: pb::WatchCreateRequest) -> Result<Create, &'static str> {
    if request.start_revision < 0 {
        return Err("etcdserver: mvcc: required revision has been compacted");
    }
    // Copies, because a part of the message would keep the whole of it in memory as long as the watch lasts.
    let key = Bytes::copy_from_slice(if request.key.is_empty() { b"\0" } else { &request.key[..] });
    let range_end = Bytes::copy_from_slice(&request.range_end);
    let leaves_out = |filter: FilterType| request.filters.contains(&filter.into());
    Ok(Create {
        interest: Interest {
            range: KeyRange::new(key, range_end),
            no_put: leaves_out(FilterType::Noput),
            no_delete: leaves_out(FilterType::Nodelete),
            prev_kv: request.prev_kv,
        },
        start: (request.start_revision > 0).then_some(Revision(request.start_revision)),
        id: (request.watch_id != 0).then_some(WatchId(request.watch_id)),
        progress_notify: request.progress_notify,
        may_fragment: request.fragment,
    })
}

/// The id of a watch.
pub(crate) fn watch_id(id: i64) -> WatchId {
    WatchId(id)
}

/// A message as responses: several if it is large and the client accepts fragments, otherwise one.
pub(crate) fn responses(
    from: Header,
    message: Message,
    fragment_bytes: usize,
) -> VecDeque<Outgoing<pb::WatchResponse>> {
    let base = |id: WatchId, revision: Revision| pb::WatchResponse {
        header: header(from, revision),
        watch_id: id.0,
        ..pb::WatchResponse::default()
    };
    let head = match message {
        Message::Created { id, revision } => {
            pb::WatchResponse { created: true, ..base(id, revision) }
        }
        Message::Refused { revision, reason } => pb::WatchResponse {
            created: true,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..base(WatchId::ALL, revision)
        },
        Message::Canceled { id, revision, reason } => {
            pb::WatchResponse { canceled: true, cancel_reason: reason, ..base(id, revision) }
        }
        Message::Compacted { id, mark } => {
            pb::WatchResponse { canceled: true, compact_revision: mark.0, ..base(id, Revision(0)) }
        }
        Message::Progress { id, revision } => base(id, revision),
        Message::Events { id, revision, batch, framing } => {
            let (mut head, all) = (base(id, revision), 0..batch.events.len());
            let is_large = || head.encoded_len() + batch.bytes >= fragment_bytes;
            if framing == (Framing::Whole { may_fragment: true }) && is_large() {
                return fragments(&head, &batch, fragment_bytes);
            }
            head.fragment = framing == Framing::Fragment { is_last: false };
            let whole = Outgoing::new(head, Some((batch, all)));
            return VecDeque::from([match framing {
                Framing::Whole { .. } | Framing::Fragment { .. } => whole,
                Framing::Begins { later_bytes } => Outgoing { later_bytes, ..whole },
                Framing::Continues => Outgoing { head: None, ..whole },
            }]);
        }
    };
    VecDeque::from([Outgoing::new(head, None)])
}

/// Splits a response between events. Each part is below the limit or has one event. All but the last say that more
/// follows.
fn fragments(
    head: &pb::WatchResponse,
    batch: &Arc<Batch>,
    bytes_max: usize,
) -> VecDeque<Outgoing<pb::WatchResponse>> {
    let events = &batch.events;
    // The flag for "more follows" takes two bytes.
    let head_bytes = head.encoded_len() + 2;
    let mut parts = VecDeque::new();
    let mut push = |part: Range<usize>| {
        let head = pb::WatchResponse { fragment: part.end < events.len(), ..head.clone() };
        parts.push_back(Outgoing::new(head, Some((Arc::clone(batch), part))));
    };
    let (mut start, mut bytes) = (0, head_bytes);
    for (at, event) in events.iter().enumerate() {
        if at > start && bytes + event.len() >= bytes_max {
            push(start..at);
            (start, bytes) = (at, head_bytes);
        }
        bytes += event.len();
    }
    push(start..events.len());
    parts
}

#[cfg(test)]
mod tests {
    use kvd_core::ids::{ClusterId, MemberId, Term};

    use super::*;

    fn from() -> Header {
        Header { cluster_id: ClusterId(1), member_id: MemberId(2), term: Term(3) }
    }

    fn parts(sizes: &[usize], bytes_max: usize) -> Vec<(Range<usize>, bool)> {
        let events = sizes.iter().map(|size| Bytes::from(vec![0; *size])).collect();
        let (id, revision, batch) = (WatchId(0), Revision(5), Batch::new(events));
        let message =
            Message::Events { id, revision, batch, framing: Framing::Whole { may_fragment: true } };
        let parts = responses(from(), message, bytes_max);
        parts
            .into_iter()
            .map(|part| (part.events.unwrap().1, part.head.unwrap().fragment))
            .collect()
    }

    #[test]
    fn large_responses_are_cut_between_events() {
        assert_eq!(parts(&[10, 10], 1000), [(0..2, false)]);
        assert_eq!(parts(&[400, 400, 400], 1000), [(0..2, true), (2..3, false)]);
        assert_eq!(parts(&[2000], 1000), [(0..1, false)], "one event cannot be cut");
        assert_eq!(parts(&[2000, 10, 10], 1000), [(0..1, true), (1..3, false)]);
    }

    #[test]
    fn a_negative_start_is_refused() {
        let request = pb::WatchCreateRequest { start_revision: -1, ..Default::default() };
        assert_eq!(create(request), Err("etcdserver: mvcc: required revision has been compacted"));
    }

    #[test]
    fn no_key_is_the_smallest_one() {
        let created = create(pb::WatchCreateRequest::default()).unwrap();
        assert_eq!(created.interest.range, KeyRange::Key(Bytes::from_static(b"\0")));
    }
}
