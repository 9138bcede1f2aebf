//! Charges calls to the member's ledger: a call with one response at its end, and a lasting call while it runs.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;

use kvd_member::User;
use kvd_net::Client;
use kvd_telemetry::accounts::tally::Tally;
use kvd_telemetry::accounts::{Accounts, micros};
use kvd_telemetry::ledger::{self, Charge, Prefix, Timing};
use kvd_telemetry::metrics::Metrics;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use tonic::Code;

use super::methods::{Flag, Method};

/// What a call has not been charged yet.
pub(super) struct Bill {
    pub(super) tally: Tally,
    connection: Option<Arc<Client>>,
    /// Anonymous until the call is identified.
    pub(super) user: User,
    bytes_out: u64,
    /// The account of a lasting call that has reached its service.
    account: Option<Arc<Account>>,
}

impl Bill {
    pub(super) fn new(begun: Instant, connection: Option<Arc<Client>>) -> Self {
        let (tally, user) = (Tally::new(begun), User::Anonymous);
        Self { tally, connection, user, bytes_out: 0, account: None }
    }

    /// The client that pays.
    pub(super) fn client(&self) -> ledger::Client {
        client(self.user.name(), self.connection.as_deref())
    }

    /// From now on the call is charged while it runs.
    pub(super) fn open_account(&mut self, metrics: &Arc<Metrics>) -> Arc<Account> {
        let client = self.client();
        let state = Mutex::new(State { user: self.user.clone(), client, prefix: None, calls: 1 });
        let (metrics, connection) = (Arc::clone(metrics), self.connection.clone());
        Arc::clone(self.account.insert(Arc::new(Account { metrics, connection, state })))
    }

    /// Runs the call's service. The future is borrowed, because it is too large to move.
    pub(super) fn follow<F: Future>(
        &mut self,
        future: Pin<&mut F>,
    ) -> impl Future<Output = F::Output> {
        follow(&mut self.tally, self.account.as_deref(), future)
    }

    /// Counts bytes of responses.
    pub(super) fn sent(&mut self, bytes_out: u64) {
        match &self.account {
            Some(account) => account.charge(None, Charge { bytes_out, ..Charge::default() }),
            None => self.bytes_out += bytes_out,
        }
    }

    /// Charges the rest of a call that ends now.
    pub(super) fn close(
        &mut self,
        accounts: &Accounts,
        method: &Method,
        code: Code,
        (begun, now): (Instant, Instant),
    ) {
        // A call is cancelled if its client leaves, which is the usual end of a stream.
        let is_refused = !matches!(code, Code::Ok | Code::Cancelled);
        if method.has(Flag::Unbilled) && !is_refused {
            return;
        }
        self.tally.lap(now);
        let (charge, steps) = self.tally.take();
        let charge = Charge { refusals: is_refused.into(), bytes_out: self.bytes_out, ..charge };
        if let Some(account) = &self.account {
            return account.charge(None, charge);
        }
        let took_us = micros(now - begun);
        let timing = Timing { method: method.id.name, code: code as i32, took_us, steps };
        let client = self.client();
        let (charge, timing) =
            (Charge { requests: 1, ..charge }, method.is_timed().then_some(&timing));
        let (mut ledger, now_ms) = accounts.at(now);
        ledger.charge(now_ms, &client, self.tally.prefix(), &charge, timing);
        if let Some(key) = self.tally.key() {
            ledger.charge_key(key, &charge);
        }
    }
}

/// Charges a request that is no call of a known method.
pub(super) fn charge_stray(accounts: &Accounts, connection: Option<&Client>) {
    let charge = Charge { requests: 1, refusals: 1, ..Charge::default() };
    let client = client("", connection);
    let (mut ledger, now_ms) = accounts.at(Instant::now());
    ledger.charge(now_ms, &client, None, &charge, None);
}

/// Charges a lasting call. All tasks of the call share it.
pub(crate) struct Account {
    metrics: Arc<Metrics>,
    connection: Option<Arc<Client>>,
    state: Mutex<State>,
}

struct State {
    user: User,
    client: ledger::Client,
    /// The prefix of the call's only request.
    prefix: Option<Prefix>,
    /// One until the call itself is charged. That waits for its first request, which names its user and its key.
    calls: u64,
}

impl Account {
    /// The member's ledger.
    pub(crate) fn accounts(&self) -> &Accounts {
        self.metrics.accounts()
    }

    /// The client that pays.
    pub(crate) fn client(&self) -> ledger::Client {
        self.state().client
    }

    /// Notes the user that a request of the stream has identified.
    pub(super) fn identified(&self, user: &User) {
        let mut state = self.state();
        if state.user.name() != user.name() {
            state.user = user.clone();
            state.client = client(user.name(), self.connection.as_deref());
        }
    }

    /// Charges one of the requests of a stream.
    pub(crate) fn requested(&self, prefix: Option<&Prefix>, bytes: usize) {
        self.charge(prefix, Charge { requests: 1, bytes_in: bytes as u64, ..Charge::default() });
    }

    /// Charges a part of the call to a prefix, or else to that of the call.
    pub(crate) fn charge(&self, prefix: Option<&Prefix>, mut charge: Charge) {
        let mut state = self.state();
        charge.requests += std::mem::take(&mut state.calls);
        if charge != Charge::default() {
            let (mut ledger, now_ms) = self.accounts().at(Instant::now());
            ledger.charge(now_ms, &state.client, prefix.or(state.prefix.as_ref()), &charge, None);
        }
    }

    /// Runs work of the call that has a task of its own.
    pub(crate) async fn follow<F: Future>(&self, future: Pin<&mut F>) -> F::Output {
        follow(&mut Tally::new(Instant::now()), Some(self), future).await
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// Runs a future for a tally. With an account, all that it does is charged at once.
fn follow<F: Future>(
    tally: &mut Tally,
    account: Option<&Account>,
    mut future: Pin<&mut F>,
) -> impl Future<Output = F::Output> {
    poll_fn(move |context| {
        let polled = tally.poll(future.as_mut(), context);
        if let Some(account) = account {
            let (charge, _steps) = tally.take();
            if let Some(prefix) = tally.prefix() {
                account.state().prefix = Some(*prefix);
            }
            if charge != Charge::default() {
                account.charge(None, charge);
            }
        }
        polled
    })
}

fn client(user: &str, connection: Option<&Client>) -> ledger::Client {
    let certificate = connection.and_then(|it| it.common_name.as_deref()).unwrap_or_default();
    ledger::Client::new(user, certificate, connection.and_then(|it| it.address))
}
