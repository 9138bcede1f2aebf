//! The gRPC services of the client port: etcd's, and kvd's own. Each one only converts the request, calls the node,
//! and converts the answer.
//!
//! Requests that are not gRPC go to the routes of `http`.

pub(crate) mod convert;

mod auth;
mod backup;
mod cluster;
mod downgrade;
mod election;
pub(crate) mod entrance;
mod facts;
pub(crate) mod figures;
mod health;
mod insight;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod members;
mod migration;
mod quota;
mod range;
mod range_stream;
mod recipe;
mod sessions;
mod spliced;
mod watch;
mod watch_account;
mod write;

use std::sync::Arc;

use axum::Router;
use axum::response::Response;
use futures_util::FutureExt as _;
use kvd_member::node::Node;
use kvd_net::listen::Services;
use kvd_net::request::is_grpc;
use kvd_net::shutdown::Shutdown;
use kvd_telemetry::metrics::Metrics;
use tonic::Status;

use self::auth::AuthService;
use self::cluster::ClusterService;
use self::election::ElectionService;
pub use self::facts::Host;
use self::health::HealthService;
use self::insight::InsightService;
use self::kv::KvService;
use self::lease::LeaseService;
use self::lock::LockService;
use self::maintenance::MaintenanceService;
use self::members::MembersService;
use self::quota::QuotasService;
use self::recipe::Recipes;
use self::watch::WatchService;
use crate::credentials::Credentials;
use crate::grpc::call::Call;
use crate::grpc::interceptor::Interceptor;
use crate::grpc::methods;
use crate::grpc::one_request::OneRequest;
use crate::incidents::Incidents;
use crate::times::Times;

/// Changes the seed for locks and elections, so that they draw other lease ids than the Lease service.
const RECIPES: u64 = 1 << 63;

/// The notes that a member keeps for people, outside its state.
#[derive(Debug, Default)]
pub struct Records {
    /// When each revision was the newest.
    pub times: Arc<Times>,
    /// Outages, repairs and restarts.
    pub incidents: Arc<Incidents>,
    /// Its installation.
    pub host: Arc<Host>,
}

/// The services of the client port. Requests that are not gRPC go to the router that `plain` returns;
/// `plain` gets the services, so that it can call them. If a client names no lease id, one is drawn from `seed`.
pub fn services(
    node: Arc<Node>,
    metrics: Arc<Metrics>,
    credentials: Arc<Credentials>,
    Records { times, incidents, host }: Records,
    shutdown: Shutdown,
    seed: u64,
    plain: impl FnOnce(Router) -> Router,
) -> Services {
    let shutdown = until_end_of_service(&node, shutdown);
    let shared = || Arc::clone(&node);
    let recipes = Recipes::new(shared(), seed ^ RECIPES, shutdown.clone());
    let api = Arc::new(Api {
        insight: InsightService::new(
            shared(),
            Arc::clone(&metrics),
            Arc::clone(&times),
            incidents,
            Arc::clone(&host),
        ),
        interceptor: Interceptor::new(shared(), metrics, Arc::clone(&credentials)),
        kv: KvService::new(shared()),
        watch: WatchService::new(shared(), Arc::clone(&credentials), shutdown.clone()),
        lease: LeaseService::new(shared(), seed, shutdown.clone()),
        cluster: ClusterService::new(shared()),
        maintenance: MaintenanceService::new(shared()),
        auth: AuthService::new(shared(), Arc::clone(&credentials)),
        lock: LockService::new(recipes.clone()),
        election: ElectionService::new(recipes),
        members: MembersService::new(shared(), times, host),
        quotas: QuotasService::new(shared()),
        health: HealthService::new(shared(), shutdown),
        credentials,
        node,
    });
    api.before(plain(api.before(Router::new()).into()))
}

/// All gRPC services, behind their interceptor.
struct Api {
    node: Arc<Node>,
    credentials: Arc<Credentials>,
    interceptor: Interceptor,
    kv: KvService,
    watch: WatchService,
    lease: LeaseService,
    cluster: ClusterService,
    maintenance: MaintenanceService,
    auth: AuthService,
    lock: LockService,
    election: ElectionService,
    members: MembersService,
    quotas: QuotasService,
    insight: InsightService,
    health: HealthService,
}

impl Api {
    /// Answers gRPC, and passes other requests to `plain`.
    fn before(self: &Arc<Self>, plain: Router) -> Services {
        let api = Arc::clone(self);
        let plain = Services::from(plain);
        Services::new(move |request| {
            if !is_grpc(&request) {
                return plain.answer(request);
            }
            let api = Arc::clone(&api);
            Box::pin(
                async move { Ok(api.interceptor.answer(request, |call| api.serve(call)).await) },
            )
        })
    }

    async fn serve(&self, call: Call) -> Result<Response, Status> {
        let service = call.method.id.service;
        if call.method.has_many_requests() {
            return match service {
                methods::WATCH => self.watch.answer(call),
                _ => self.lease.keep_alive(call, Arc::clone(&self.credentials)),
            };
        }
        let request = OneRequest::read(call, self.node.budgets()).await?;
        // The others are boxed, so that the future of each call of KV stays small.
        let answer = match service {
            methods::KV => return self.kv.answer(request).await,
            methods::LEASE => self.lease.answer(request).boxed(),
            methods::CLUSTER => self.cluster.answer(request).boxed(),
            methods::MAINTENANCE => self.maintenance.answer(request).boxed(),
            methods::AUTH => self.auth.answer(request).boxed(),
            methods::LOCK => self.lock.answer(request).boxed(),
            methods::ELECTION => self.election.answer(request).boxed(),
            methods::SESSIONS => sessions::open(&self.node, request).boxed(),
            methods::MEMBERS => self.members.answer(request).boxed(),
            methods::QUOTAS => self.quotas.answer(request).boxed(),
            methods::MIGRATION => migration::import(&self.node, request).boxed(),
            methods::INSIGHT => self.insight.answer(request).boxed(),
            methods::HEALTH => return self.health.answer(&request),
            _ => return Err(request.unknown()),
        };
        answer.await
    }
}

/// The signal that ends streams: the member stops, or its state turns out to be wrong.
fn until_end_of_service(node: &Arc<Node>, shutdown: Shutdown) -> Shutdown {
    let (end, fence) = (Shutdown::new(), node.fence().clone());
    let ended = end.clone();
    tokio::spawn(async move {
        tokio::select! {
            () = shutdown.begun() => {}
            () = fence.raised() => {}
        }
        ended.begin();
    });
    end
}
