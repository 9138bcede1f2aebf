//! Words a violation that kvd-check found among the requests, for the report.

use kvd_check::{Bytes, Operation, Outcome, Reply, Request, TxnOp, Violation};

use crate::evidence::{Evidence, Span};

/// Characters of a violation's text; it may quote large values.
const TEXT_MAX: usize = 1_000;

/// Bytes of a key or value that are shown.
const BYTES_MAX: usize = 32;

/// The violation with its requests.
pub(crate) fn evidence(violation: &Violation) -> Evidence {
    let mut spans: Vec<Span> = violation.operations.iter().map(span).collect();
    spans.sort_by_key(|span| span.begun);
    // The later request contradicts the earlier ones.
    spans.last_mut().into_iter().for_each(|span| span.is_culprit = true);
    let text: String = violation.text.chars().take(TEXT_MAX).collect();
    Evidence { text: format!("{:?}: {text}", violation.kind), spans }
}

fn span(operation: &Operation) -> Span {
    let (outcome, ended) = match &operation.outcome {
        Outcome::Answered { revision, reply: answer } => {
            (format!("{} at revision {revision}", reply(answer)), operation.ended)
        }
        Outcome::Refused(refusal) => (format!("refused: {refusal:?}"), operation.ended),
        Outcome::Unknown => ("unknown".to_owned(), None),
    };
    Span {
        process: format!("process {} on m{}", operation.caller.client, operation.caller.member),
        begun: operation.begun,
        ended,
        text: format!("{} → {outcome}", request(&operation.request)),
        is_culprit: false,
    }
}

fn request(asked: &Request) -> String {
    match asked {
        Request::Range(range) => format!("get {}", short(&range.keys.key)),
        Request::Put(put) => format!("put {} {}", short(&put.key), short(&put.value)),
        Request::DeleteRange(delete) => format!("delete {}", short(&delete.keys.key)),
        Request::Txn(txn) => {
            let each = txn.success.iter().cloned().map(|op| {
                request(&match op {
                    TxnOp::Range(range) => Request::Range(range),
                    TxnOp::Put(put) => Request::Put(put),
                    TxnOp::DeleteRange(delete) => Request::DeleteRange(delete),
                    TxnOp::Txn(txn) => Request::Txn(txn),
                })
            });
            format!("txn [{}]", each.collect::<Vec<_>>().join("; "))
        }
        Request::Compact { revision } => format!("compact {revision}"),
        Request::LeaseGrant { id, ttl_seconds } => format!("grant lease {id} for {ttl_seconds} s"),
        Request::LeaseRevoke { id } => format!("revoke lease {id}"),
        Request::LeaseKeepAlive { id } => format!("renew lease {id}"),
    }
}

fn reply(answer: &Reply) -> String {
    match answer {
        Reply::Range(range) => match &range.kvs[..] {
            [kv] => short(&kv.value),
            kvs => format!("{} keys", kvs.len()),
        },
        Reply::Txn { succeeded: false, .. } => "comparison failed".to_owned(),
        Reply::Txn { replies, .. } => {
            format!("[{}]", replies.iter().map(reply).collect::<Vec<_>>().join("; "))
        }
        _ => "ok".to_owned(),
    }
}

fn short(bytes: &Bytes) -> String {
    let more = if bytes.len() > BYTES_MAX { "…" } else { "" };
    format!("{}{more}", bytes[..bytes.len().min(BYTES_MAX)].escape_ascii())
}
