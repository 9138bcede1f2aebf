//! Another cluster's revisions on their way to the log. Each becomes an entry, and the state machine checks their order.

use kvd_core::codec::encode_proposal;
use kvd_core::command::{Command, HOLD, Import};
use kvd_core::ids::Revision;
use kvd_core::outcome::Rejection;

use super::Writer;
use crate::error::{RequestError, Unavailable};
use crate::fair::Demand;
use crate::limits::{CALL_COST, PEER_MESSAGE_BYTES_MAX};
use crate::{Caller, audit};

/// A request is in memory several times, so it may have only this part of the largest whole response.
const COPIES: u64 = 4;

impl Writer {
    /// The most bytes of a request with imports; `None` unless this cluster is the target of a migration.
    pub fn import_bytes_max(&self) -> Option<usize> {
        let bytes = self.budgets.memory.whole_answer_bytes() / COPIES;
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX).min(PEER_MESSAGE_BYTES_MAX / 2);
        let is_target = self.cluster.view().lease_terms(HOLD).is_some();
        is_target.then_some(bytes)
    }

    /// Writes imports that grow the store by this much, and returns the store's revision afterwards. Fails if the first
    /// one is refused.
    pub async fn import(
        &self,
        caller: &Caller,
        cost_bytes: u64,
        imports: Vec<Import>,
    ) -> Result<Revision, RequestError> {
        let Some(first) = imports.first().cloned() else {
            return Ok(self.cluster.view().revision());
        };
        let audited = audit::Write::begin(caller, &Command::Import(first.clone()));
        let written = async {
            let admitted = self.admit(caller, cost_bytes, Ok(Command::Import(first))).await?;
            self.availability.check(caller)?;
            self.availability.belongs().await?;
            let (flow, mut proposals) = (caller.flow(), Vec::with_capacity(imports.len()));
            for import in imports {
                let proposal = self.proposal(caller, Command::Import(import));
                let compressed = self.compression.encode(flow, &proposal).await;
                proposals.push(compressed.unwrap_or_else(|| encode_proposal(&proposal)));
            }
            let demand = Demand { flow, cost: CALL_COST * proposals.len() as u64 + cost_bytes };
            let applied = self.proposer.propose_all(demand, admitted.deadline, &proposals).await?;
            self.availability.fence().check().map_err(|_fenced| Unavailable::Timeout)?;
            match applied.first().and_then(|first| first.outcome.clone().err()) {
                // Its dictionary was removed meanwhile, so a repetition is compressed in another way.
                Some(Rejection::NotDecompressed) => Err(Unavailable::TooManyRequests.into()),
                Some(rejection) => Err(rejection.into()),
                None => Ok(applied.iter().map(|it| it.revision).max().unwrap_or_default()),
            }
        };
        let written = written.await;
        if let Some(write) = audited {
            write.end(&written);
        }
        written
    }
}
