//! The endpoints of a client: which exist, how healthy they are, and which one to use.

mod address;
mod endpoint;
mod link;
mod nearest;
mod picker;
mod recovery;
mod route;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use tokio::sync::watch;
use tokio::time::Instant;

pub use self::address::endpoint_url;
pub(crate) use self::address::{Address, Place};
pub(crate) use self::endpoint::{AilmentKind, Endpoint, SILENT};
use self::picker::Picker;
pub(crate) use self::picker::{Failing, Health};
pub(crate) use self::route::Route;
use crate::error::Error;
use crate::options::Options;

/// Identifies one endpoint of a client for as long as the client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id(u64);

/// The endpoints of a client, shared by all its clones.
#[derive(Debug)]
pub(crate) struct Balance {
    options: Options,
    pool: Mutex<EndpointPool>,
    /// The endpoint in use. Long-lived streams follow it.
    current: watch::Sender<Id>,
}

#[derive(Debug)]
struct EndpointPool {
    picker: Picker,
    endpoints: BTreeMap<Id, Arc<Endpoint>>,
    next_id: u64,
    /// Whether a task is checking failed endpoints.
    recovering: bool,
    /// When the endpoints not in use were last checked because a call was waiting.
    asked_around: Option<Instant>,
}

impl Balance {
    /// Starts with these endpoints and selects one. Does not connect yet, but must be called within a tokio runtime.
    pub(crate) fn new(names: &[String], options: &Options) -> Result<Arc<Self>, Error> {
        let endpoints = names.iter().map(|name| Endpoint::new(name, options).map(Arc::new));
        let balance = Self::of(endpoints.collect::<Result<_, _>>()?, options)?;
        if options.prefers_nearest {
            tokio::spawn(nearest::run(Arc::downgrade(&balance)));
        }
        Ok(balance)
    }

    /// Uses only this endpoint, on its existing connection.
    pub(crate) fn at(endpoint: Arc<Endpoint>, options: &Options) -> Result<Arc<Self>, Error> {
        Self::of(vec![endpoint], options)
    }

    fn of(endpoints: Vec<Arc<Endpoint>>, options: &Options) -> Result<Arc<Self>, Error> {
        let endpoints: BTreeMap<Id, Arc<Endpoint>> = (0..).map(Id).zip(endpoints).collect();
        let order = order(endpoints.keys().copied().collect());
        let next_id = endpoints.len() as u64;
        let picker = Picker::new(order, rand::make_rng()).ok_or(Error::NoEndpoints)?;
        let current = watch::Sender::new(picker.current());
        let pool =
            EndpointPool { picker, endpoints, next_id, recovering: false, asked_around: None };
        Ok(Arc::new(Self { options: options.clone(), pool: Mutex::new(pool), current }))
    }

    /// The endpoint to use, and how long to wait before using it.
    pub(crate) fn pick(&self) -> (Arc<Endpoint>, Duration) {
        let mut pool = self.lock();
        let EndpointPool { picker, endpoints, .. } = &mut *pool;
        let load = |id: Id| endpoints.get(&id).map_or(0, |endpoint| endpoint.in_flight());
        let (id, pause) = picker.pick(Instant::now().into_std(), load);
        let endpoint = endpoints.get(&id).or_else(|| endpoints.values().next()).map(Arc::clone);
        self.now_at(&pool, id);
        drop(pool);
        match endpoint {
            Some(endpoint) => (endpoint, pause),
            None => unreachable!("a client without endpoints is not made"),
        }
    }

    /// Records that an endpoint answered.
    pub(crate) fn succeeded(&self, endpoint: &Arc<Endpoint>) {
        let mut pool = self.lock();
        if let Some(id) = pool.id_of(endpoint) {
            pool.picker.succeeded(id);
        }
    }

    /// Records that an endpoint did not serve a call. A background task checks the endpoint until it has recovered.
    pub(crate) fn failed(self: &Arc<Self>, endpoint: &Arc<Endpoint>, how: Failing) {
        let mut pool = self.lock();
        let Some(id) = pool.id_of(endpoint) else { return };
        if how == Failing::Silent {
            // TCP retransmits lost packets after longer and longer pauses. A new connection shows at once that the
            // endpoint is back.
            endpoint.disconnect();
        }
        pool.picker.failed(id, how, Instant::now().into_std());
        self.look_after(&mut pool);
    }

    fn look_after(self: &Arc<Self>, pool: &mut EndpointPool) {
        if !pool.picker.to_examine().is_empty() && !std::mem::replace(&mut pool.recovering, true) {
            tokio::spawn(recovery::run(Arc::downgrade(self)));
        }
    }

    /// Replaces the endpoints. Endpoints that stay keep their connections.
    pub(crate) fn replace(self: &Arc<Self>, names: &[String]) -> Result<(), Error> {
        let mut made = BTreeMap::new();
        for name in names {
            let address = Address::parse(name, &self.options)?;
            let known = self.endpoints().into_iter().find(|known| known.is_at(&address));
            let endpoint = match known {
                Some(known) => known,
                None => Arc::new(Endpoint::new(name, &self.options)?),
            };
            made.insert(address, endpoint);
        }
        if made.is_empty() {
            return Err(Error::NoEndpoints);
        }
        let mut pool = self.lock();
        let mut endpoints = BTreeMap::new();
        for endpoint in made.into_values() {
            let id = pool.id_of(&endpoint).unwrap_or_else(|| {
                pool.next_id += 1;
                Id(pool.next_id)
            });
            endpoints.insert(id, endpoint);
        }
        let ids: Vec<Id> = endpoints.keys().copied().collect();
        pool.endpoints = endpoints;
        pool.picker.replace(&ids);
        // The client's home endpoint may have changed.
        self.look_after(&mut pool);
        self.now_at(&pool, pool.picker.current());
        Ok(())
    }

    /// Whether this endpoint is the one in use.
    pub(crate) fn is_current(&self, endpoint: &Arc<Endpoint>) -> bool {
        let pool = self.lock();
        pool.id_of(endpoint) == Some(pool.picker.current())
    }

    /// Whether there is no other endpoint.
    pub(crate) fn is_alone(&self) -> bool {
        self.lock().endpoints.len() == 1
    }

    /// All endpoints.
    pub(crate) fn endpoints(&self) -> Vec<Arc<Endpoint>> {
        self.lock().endpoints.values().map(Arc::clone).collect()
    }

    /// Notifies when another endpoint comes into use.
    pub(crate) fn current(&self) -> watch::Receiver<Id> {
        self.current.subscribe()
    }

    /// Switches to this endpoint. Calls in flight on the previous endpoint continue; its connection closes after them.
    fn now_at(&self, pool: &EndpointPool, id: Id) {
        self.current.send_if_modified(|current| {
            let before = std::mem::replace(current, id);
            if let Some(left) = pool.endpoints.get(&before).filter(|_| before != id) {
                left.disconnect();
            }
            before != id
        });
    }

    fn lock(&self) -> MutexGuard<'_, EndpointPool> {
        self.pool.lock()
    }
}

impl EndpointPool {
    fn id_of(&self, endpoint: &Arc<Endpoint>) -> Option<Id> {
        let found = self.endpoints.iter().find(|(_, known)| Arc::ptr_eq(known, endpoint));
        found.map(|(id, _)| *id)
    }
}

/// The client's own order of the endpoints. The clients of one process take turns in their home endpoint, so that even
/// a few clients are spread evenly.
fn order(mut ids: Vec<Id>) -> Vec<Id> {
    static TURN: OnceLock<AtomicUsize> = OnceLock::new();
    let mut random: StdRng = rand::make_rng();
    if ids.is_empty() {
        return ids;
    }
    let turn = TURN.get_or_init(|| AtomicUsize::new(random.random_range(0..usize::MAX / 2)));
    let home = turn.fetch_add(1, Ordering::Relaxed) % ids.len();
    ids.swap(0, home);
    ids[1..].shuffle(&mut random);
    ids
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn clients_of_a_process_spread_evenly() -> Result<(), Error> {
        let names = ["a:1", "b:1", "c:1"].map(str::to_owned);
        let mut homes = BTreeMap::new();
        for _ in 0..60 {
            let balance = Balance::new(&names, &Options::new(names.clone()))?;
            *homes.entry(balance.pick().0.name.clone()).or_insert(0) += 1;
        }
        // Other tests create clients at the same time.
        assert!(homes.values().all(|clients| (12..=28).contains(clients)), "{homes:?}");
        Ok(())
    }

    #[tokio::test]
    async fn endpoints_that_stay_keep_their_connections() -> Result<(), Error> {
        let names = ["a:1", "b:1"].map(str::to_owned);
        let balance = Balance::new(&names, &Options::new(names.clone()))?;
        let before = balance.endpoints();
        balance.replace(&["b:1".to_owned(), "c:1".to_owned()])?;
        let after = balance.endpoints();
        let kept =
            after.iter().filter(|endpoint| before.iter().any(|old| Arc::ptr_eq(old, endpoint)));
        assert_eq!(kept.map(|endpoint| endpoint.name.as_str()).collect::<Vec<_>>(), ["b:1"]);
        assert!(["b:1", "c:1"].contains(&balance.pick().0.name.as_str()));
        assert!(balance.replace(&[]).is_err());
        assert!(balance.replace(&["no port".to_owned()]).is_err());
        assert_eq!(balance.endpoints().len(), 2, "what cannot be is not taken over");
        Ok(())
    }
}
