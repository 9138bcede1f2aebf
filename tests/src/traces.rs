//! A collector of traces, and members that send their spans to it.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Instant;

use anyhow::ensure;
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait::TIMEOUT;
use kvd_proto::etcdserverpb::PutRequest;
use kvd_proto::etcdserverpb::kv_client::KvClient;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use parking_lot::{Condvar, Mutex};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

/// The names that both etcd releases accept.
const FLAGS: [&str; 3] = [
    "--experimental-enable-distributed-tracing",
    "--experimental-distributed-tracing-sampling-rate=1000000",
    "--experimental-distributed-tracing-address",
];

/// A span with the service and the instance that sent it.
pub type Told = (String, String, Span);

/// The received spans, and a signal for new ones.
#[derive(Clone, Default)]
pub struct Collector(Arc<(Mutex<Vec<Told>>, Condvar)>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let (told, more) = &*self.0;
        let mut told = told.lock();
        for of_member in request.into_inner().resource_spans {
            let attributes = of_member.resource.unwrap_or_default().attributes;
            let (service, instance) =
                (text(&attributes, "service.name"), text(&attributes, "service.instance.id"));
            let spans = of_member.scope_spans.into_iter().flat_map(|scope| scope.spans);
            told.extend(spans.map(|span| (service.clone(), instance.clone(), span)));
        }
        more.notify_all();
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    /// Listens until the test's process ends; returns the address.
    fn listen(&self) -> anyhow::Result<String> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?.to_string();
        let service = TraceServiceServer::new(self.clone());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::spawn(move || {
            runtime.block_on(async {
                let incoming = TcpListenerStream::new(tokio::net::TcpListener::from_std(listener)?);
                let server = tonic::transport::Server::builder().add_service(service);
                server.serve_with_incoming(incoming).await.map_err(std::io::Error::other)
            })
        });
        Ok(address)
    }

    /// The spans of a trace, once they meet the condition.
    pub fn wait(&self, trace: u128, wanted: impl Fn(&[Told]) -> bool) -> anyhow::Result<Vec<Told>> {
        let id = trace.to_be_bytes();
        self.wait_for(|span| span.trace_id == id, wanted)
    }

    /// The spans of this kind, once they meet the condition.
    pub fn wait_for(
        &self,
        of_kind: impl Fn(&Span) -> bool,
        wanted: impl Fn(&[Told]) -> bool,
    ) -> anyhow::Result<Vec<Told>> {
        let (told, more) = &*self.0;
        let mut told = told.lock();
        let begun = Instant::now();
        loop {
            let found = told.iter().filter(|(_, _, span)| of_kind(span));
            let found: Vec<_> = found.cloned().collect();
            if wanted(&found) {
                return Ok(found);
            }
            let names: Vec<_> = told.iter().map(|(_, by, span)| (by, &span.name)).collect();
            ensure!(begun.elapsed() < TIMEOUT, "told: {names:?}");
            more.wait_for(&mut told, TIMEOUT);
        }
    }
}

/// The value of a text attribute; empty if there is none.
pub fn text(attributes: &[KeyValue], key: &str) -> String {
    let found = attributes.iter().find(|attribute| attribute.key == key);
    match found.and_then(|attribute| attribute.value.as_ref()?.value.clone()) {
        Some(Value::StringValue(text)) => text,
        _ => String::new(),
    }
}

/// Puts a key as part of the caller's trace.
pub fn put(url: &str, trace: u128, sampled: bool) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let channel = tonic::transport::Endpoint::from_shared(url.to_owned())?.connect().await?;
        let mut client = KvClient::new(channel);
        let put = PutRequest { key: "a".into(), value: "1".into(), ..PutRequest::default() };
        let mut request = Request::new(put);
        let parent = format!("00-{trace:032x}-{:016x}-{:02x}", 7, u8::from(sampled));
        request.metadata_mut().insert("traceparent", parent.parse()?);
        client.put(request).await?;
        Ok(())
    })
}

/// Starts members that trace every request.
pub fn start(program: &Program, members: usize, collector: &Collector) -> anyhow::Result<Cluster> {
    let address = collector.listen()?;
    let flags = [FLAGS[0].to_owned(), FLAGS[1].to_owned(), format!("{}={address}", FLAGS[2])];
    Cluster::start_in_memory(program, members, &flags)
}
