//! The operations that show a violation, in the form in which every checker hands them to the report.

/// A violation, and the smallest part of the history that shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Evidence {
    /// What is wrong, in one or two sentences.
    pub text: String,
    /// The operations, in the order in which they began. It is empty if no client's operation is involved.
    pub spans: Vec<Span>,
}

/// One operation of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The client, such as `process 7`.
    pub process: String,
    /// When it was sent, in nanoseconds since the run began.
    pub begun: u64,
    /// When its outcome was known; `None` if it may have taken effect at any later time.
    pub ended: Option<u64>,
    /// The request and its result, such as `read 3 → 17`.
    pub text: String,
    /// Whether no order of the other operations explains this one.
    pub is_culprit: bool,
}
