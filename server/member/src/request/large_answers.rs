//! Answers with more keys than are copied at once. The keys are read as fast as the client takes them, so only a few
//! pieces of an answer are in memory.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvd_core::limits::ANSWER_PIECE_BYTES;
use kvd_core::view::KvPieces;
use tokio::sync::mpsc;

use super::state_reader::StateReader;
use crate::Caller;
use crate::budget::{Budgets, Share, holding};
use crate::error::{RequestError, Unavailable};
use crate::limits::taking_time;

/// Pieces that wait for the client: one, while the next one is read.
const PIECES_QUEUED: usize = 1;

type Piece = Result<Bytes, RequestError>;

/// A part of a large answer.
#[derive(Debug)]
pub enum Part {
    /// Fields that are encoded.
    Bytes(Vec<u8>),
    /// Keys that are not read yet.
    Keys(Box<KvPieces>),
}

impl Part {
    /// The bytes that the client gets.
    #[must_use]
    pub fn sent_bytes(&self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::Keys(keys) => keys.left_bytes(),
        }
    }

    /// The memory that it takes all the time, and the further memory while it is sent.
    fn memory_bytes(&self) -> (u64, u64) {
        match self {
            Self::Bytes(bytes) => (bytes.len() as u64, 0),
            Self::Keys(keys) => (keys.listed_bytes(), keys.memory_bytes()),
        }
    }
}

/// Reads the keys of large answers.
pub struct LargeAnswers {
    reader: StateReader,
    budgets: Arc<Budgets>,
}

impl LargeAnswers {
    pub(super) fn new(reader: StateReader, budgets: Arc<Budgets>) -> Self {
        Self { reader, budgets }
    }

    /// Reads the keys of a large answer while the client takes them. After an error, no more pieces follow. `share` is
    /// the one that came with the answer.
    pub async fn read_pieces(
        &self,
        caller: &Caller,
        parts: Vec<Part>,
        mut share: Share,
    ) -> Result<mpsc::Receiver<Piece>, RequestError> {
        let memory = parts.iter().map(Part::memory_bytes);
        let (held, sending) = memory.fold((0, 0), |all, part| (all.0 + part.0, part.1.max(all.1)));
        if share.bytes() < held + sending {
            drop(share);
            share = self.budgets.answers.take(caller.flow(), held + sending).await?;
        }
        // The time in which this member reads a piece does not count against the client.
        share.wait_for(None);
        let share = Arc::new(share);
        let client = caller.client.clone();
        let counted = move |piece: Vec<u8>| {
            let mut holder = share.another_holder().unwrap_or_default();
            holder.wait_for(client.as_deref());
            holding(piece.into(), (holder, Arc::clone(&share)))
        };
        let limit = taking_time(parts.iter().map(Part::sent_bytes).sum());
        let (pieces, receiver) = mpsc::channel(PIECES_QUEUED);
        tokio::spawn(send(self.reader.of_flow(caller.flow()), parts, pieces, counted, limit));
        Ok(receiver)
    }
}

async fn send(
    reader: StateReader,
    parts: Vec<Part>,
    pieces: mpsc::Sender<Piece>,
    counted: impl Fn(Vec<u8>) -> Bytes,
    limit: Duration,
) {
    let sent = tokio::time::timeout(limit, send_all(&reader, parts, &pieces, counted)).await;
    let failed = match sent {
        Ok(Ok(())) => return,
        Ok(Err(failed)) => failed,
        Err(_elapsed) => {
            tracing::warn!(seconds = limit.as_secs(), "a client read a large response too slowly");
            Unavailable::Timeout.into()
        }
    };
    let _client_gone = pieces.send(Err(failed)).await;
}

async fn send_all(
    reader: &StateReader,
    parts: Vec<Part>,
    pieces: &mpsc::Sender<Piece>,
    counted: impl Fn(Vec<u8>) -> Bytes,
) -> Result<(), RequestError> {
    for part in parts {
        let mut rest = Some(part);
        while let Some(part) = rest.take() {
            let piece = match part {
                Part::Bytes(bytes) => bytes,
                Part::Keys(keys) => {
                    let (keys, piece) =
                        reader.step(keys, |keys| keys.next_piece(ANSWER_PIECE_BYTES)).await?;
                    rest = (keys.left_bytes() > 0).then_some(Part::Keys(keys));
                    piece.unwrap_or_default()
                }
            };
            if pieces.send(Ok(counted(piece))).await.is_err() {
                return Ok(());
            }
        }
    }
    Ok(())
}
