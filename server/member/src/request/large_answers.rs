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
        keys: KvPieces,
        mut share: Share,
    ) -> Result<mpsc::Receiver<Piece>, RequestError> {
        if share.bytes() < keys.memory_bytes() {
            drop(share);
            share = self.budgets.answers.take(caller.flow(), keys.memory_bytes()).await?;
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
        let limit = taking_time(keys.left_bytes());
        let (pieces, receiver) = mpsc::channel(PIECES_QUEUED);
        tokio::spawn(send(self.reader.of_flow(caller.flow()), keys, pieces, counted, limit));
        Ok(receiver)
    }
}

async fn send(
    reader: StateReader,
    keys: KvPieces,
    pieces: mpsc::Sender<Piece>,
    counted: impl Fn(Vec<u8>) -> Bytes,
    limit: Duration,
) {
    let sent = tokio::time::timeout(limit, send_all(&reader, keys, &pieces, counted)).await;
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
    mut keys: KvPieces,
    pieces: &mpsc::Sender<Piece>,
    counted: impl Fn(Vec<u8>) -> Bytes,
) -> Result<(), RequestError> {
    loop {
        let (rest, piece) = reader.step(keys, |keys| keys.next_piece(ANSWER_PIECE_BYTES)).await?;
        keys = rest;
        let Some(piece) = piece else { return Ok(()) };
        if pieces.send(Ok(counted(piece))).await.is_err() {
            return Ok(());
        }
    }
}
