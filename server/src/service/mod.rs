//! The gRPC services of the client port: etcd's, and kvd's own. Each one only converts the request, calls the node,
//! and converts the answer.

pub(crate) mod convert;

mod auth;
mod backup;
mod cluster;
mod downgrade;
mod election;
pub(crate) mod entrance;
pub(crate) mod figures;
mod health;
mod insight;
mod kv;
mod leader_loss;
mod lease;
mod lock;
mod maintenance;
mod members;
mod quota;
mod range;
mod range_stream;
mod recipe;
mod sessions;
mod watch;
mod watch_account;
mod write;

use std::sync::Arc;

use axum::Router;
use axum::response::Response;
use kvd_member::node::Node;
use kvd_net::listen::Services;
use kvd_net::request::is_grpc;
use kvd_net::shutdown::Shutdown;
use kvd_proto::etcdserverpb::auth_server::AuthServer;
use kvd_proto::etcdserverpb::cluster_server::ClusterServer;
use kvd_proto::etcdserverpb::lease_server::LeaseServer;
use kvd_proto::etcdserverpb::maintenance_server::MaintenanceServer;
use kvd_proto::health::health_server::HealthServer;
use kvd_proto::insight::insight_server::InsightServer;
use kvd_proto::members::members_server::MembersServer;
use kvd_proto::quota::quotas_server::QuotasServer;
use kvd_proto::session::sessions_server::SessionsServer;
use kvd_proto::v3electionpb::election_server::ElectionServer;
use kvd_proto::v3lockpb::lock_server::LockServer;
use kvd_telemetry::metrics::Metrics;
use tonic::Status;
use tonic::service::Routes;

use self::auth::AuthService;
use self::cluster::ClusterService;
use self::election::ElectionService;
use self::health::HealthService;
use self::insight::InsightService;
use self::kv::KvService;
use self::lease::LeaseService;
use self::lock::LockService;
use self::maintenance::MaintenanceService;
use self::members::MembersService;
use self::quota::QuotasService;
use self::recipe::Recipes;
use self::sessions::SessionsService;
use self::watch::WatchService;
use crate::credentials::Credentials;
use crate::grpc::call::Call;
use crate::grpc::interceptor::Interceptor;
use crate::grpc::{generated, methods};
use crate::times::Times;

/// Changes the seed for locks and elections, so that they draw other lease ids than the Lease service.
const RECIPES: u64 = 1 << 63;

/// The services of the client port. Requests that are not gRPC go to the router that `plain` returns;
/// `plain` gets the services, so that it can call them. If a client names no lease id, one is drawn from `seed`.
pub fn services(
    node: Arc<Node>,
    metrics: Arc<Metrics>,
    credentials: Arc<Credentials>,
    times: Arc<Times>,
    shutdown: Shutdown,
    seed: u64,
    plain: impl FnOnce(Router) -> Router,
) -> Services {
    let insight = InsightService::new(Arc::clone(&node), Arc::clone(&metrics), Arc::clone(&times));
    let interceptor = Interceptor::new(Arc::clone(&node), metrics, Arc::clone(&credentials));
    let shutdown = until_end_of_service(&node, shutdown);
    let kv = KvService::new(Arc::clone(&node));
    let lease = LeaseServer::new(LeaseService::new(Arc::clone(&node), seed, shutdown.clone()));
    let cluster = ClusterServer::new(ClusterService::new(Arc::clone(&node)));
    let auth = AuthServer::new(AuthService::new(Arc::clone(&node), Arc::clone(&credentials)));
    let maintenance = MaintenanceServer::new(MaintenanceService::new(Arc::clone(&node)));
    let watch = WatchService::new(Arc::clone(&node), Arc::clone(&credentials), shutdown.clone());
    let recipes = Recipes::new(Arc::clone(&node), seed ^ RECIPES, shutdown.clone());
    let lock = LockServer::new(LockService::new(recipes.clone()));
    let election = ElectionServer::new(ElectionService::new(recipes));
    let sessions = SessionsServer::new(SessionsService::new(Arc::clone(&node)));
    let members = MembersServer::new(MembersService::new(Arc::clone(&node), times));
    let quotas = QuotasServer::new(QuotasService::new(Arc::clone(&node)));
    let health = HealthServer::new(HealthService::new(Arc::clone(&node), shutdown));
    // These services get only messages whose size was checked, so tonic must not refuse any with a text of its own.
    let generated = Routes::default()
        .add_service(lease.max_decoding_message_size(usize::MAX))
        .add_service(auth.max_decoding_message_size(usize::MAX))
        .add_service(cluster.max_decoding_message_size(usize::MAX))
        .add_service(maintenance.max_decoding_message_size(usize::MAX))
        .add_service(lock.max_decoding_message_size(usize::MAX))
        .add_service(election.max_decoding_message_size(usize::MAX))
        .add_service(sessions.max_decoding_message_size(usize::MAX))
        .add_service(members.max_decoding_message_size(usize::MAX))
        .add_service(quotas.max_decoding_message_size(usize::MAX))
        .add_service(InsightServer::new(insight).max_decoding_message_size(usize::MAX))
        .add_service(health.max_decoding_message_size(usize::MAX))
        .into_axum_router();
    let api = Arc::new(Api { node, credentials, interceptor, kv, watch, generated });
    api.before(plain(api.before(Router::new()).into()))
}

/// All gRPC services, behind their interceptor.
struct Api {
    node: Arc<Node>,
    credentials: Arc<Credentials>,
    interceptor: Interceptor,
    kv: KvService,
    watch: WatchService,
    /// All other services.
    generated: Router,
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

    async fn serve(&self, mut call: Call) -> Result<Response, Status> {
        match call.method.id.service {
            methods::KV => self.kv.answer(call).await,
            methods::WATCH => self.watch.answer(call),
            _ => {
                call.head.extensions.insert(Arc::clone(&self.credentials));
                // Boxed, so that the future of each call of KV stays small.
                Box::pin(generated::answer(&self.generated, self.node.budgets(), call)).await
            }
        }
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
