//! Holds writes back while a checkpoint is overdue. A few small ones still pass, in a fair order.
//!
//! The applier could wait for the checkpoint instead, but then a modest client would wait as long as the greedy one.

use kvd_telemetry::accounts::tally;
use kvd_telemetry::ledger::Step;
use tokio::sync::watch;
use tokio::time::sleep;

use super::{Demand, Semaphore};
use crate::limits::{TRICKLE_COST, TRICKLE_COST_MAX, TRICKLE_STEP};

#[derive(Debug)]
pub(crate) struct Trickle {
    is_narrow: watch::Sender<bool>,
    gap: Semaphore,
}

impl Trickle {
    pub(crate) fn new() -> Self {
        Self { is_narrow: watch::Sender::new(false), gap: Semaphore::new(TRICKLE_COST) }
    }

    /// Begins or ends holding writes back.
    pub(crate) fn set_narrow(&self, is_narrow: bool) {
        if self.is_narrow() != is_narrow {
            self.is_narrow.send_replace(is_narrow);
        }
    }

    pub(crate) fn is_narrow(&self) -> bool {
        *self.is_narrow.borrow()
    }

    /// Returns when a write may go on.
    pub(crate) async fn pass(&self, demand: Demand) {
        let _step = tally::during(Step::Turn);
        let mut is_narrow = self.is_narrow.subscribe();
        let through_gap = async {
            let _turn = self.gap.acquire(demand, demand.cost).await;
            sleep(TRICKLE_STEP).await;
        };
        tokio::select! {
            biased;
            _wide = is_narrow.wait_for(|is_narrow| !is_narrow) => {}
            () = through_gap, if demand.cost <= TRICKLE_COST_MAX => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use futures_util::future::join_all;
    use tokio::time::{Instant, timeout};

    use super::*;
    use crate::fair::Flow;

    #[tokio::test(start_paused = true)]
    async fn a_modest_client_passes_and_the_others_wait() {
        let (trickle, begun) = (Trickle::new(), Instant::now());
        let pass = |connection, cost| trickle.pass(Demand { flow: Flow([0, connection, 0]), cost });
        trickle.set_narrow(true);
        let mut large = Box::pin(pass(1, TRICKLE_COST_MAX + 1));
        let mut many = Box::pin(join_all((0..30).map(|_| pass(2, TRICKLE_COST))));
        tokio::select! {
            biased;
            _ = &mut many => panic!("they trickle"),
            () = pass(3, 100) => assert!(begun.elapsed() <= 3 * TRICKLE_STEP),
        }
        assert!(timeout(1000 * TRICKLE_STEP, &mut large).await.is_err());
        trickle.set_narrow(false);
        assert!(large.now_or_never().is_some() && many.now_or_never().is_some());
    }
}
