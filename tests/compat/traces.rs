//! The trace of a put, as a collector receives it: from a real etcd, and from three members of kvd, which contribute to
//! one trace.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use kvd_proto::etcdserverpb::PutRequest;
use kvd_proto::etcdserverpb::kv_client::KvClient;
use kvd_tests::cluster::process::{Cluster, Program};
use kvd_tests::{http, tools};
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

/// Spans are sent every five seconds.
const PATIENCE: Duration = Duration::from_secs(30);

/// The names that both etcd releases accept.
const FLAGS: [&str; 3] = [
    "--experimental-enable-distributed-tracing",
    "--experimental-distributed-tracing-sampling-rate=1000000",
    "--experimental-distributed-tracing-address",
];

/// A span with the service and the instance that sent it.
type Told = (String, String, Span);

/// The received spans, and a signal for new ones.
#[derive(Clone, Default)]
struct Collector(Arc<(Mutex<Vec<Told>>, Condvar)>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let (told, more) = &*self.0;
        let mut told = told.lock().unwrap_or_else(PoisonError::into_inner);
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
    fn wait(&self, trace: u128, wanted: impl Fn(&[Told]) -> bool) -> anyhow::Result<Vec<Told>> {
        let id = trace.to_be_bytes();
        self.wait_for(|span| span.trace_id == id, wanted)
    }

    /// The spans of this kind, once they meet the condition.
    fn wait_for(
        &self,
        of_kind: impl Fn(&Span) -> bool,
        wanted: impl Fn(&[Told]) -> bool,
    ) -> anyhow::Result<Vec<Told>> {
        let (told, more) = &*self.0;
        let mut told = told.lock().unwrap_or_else(PoisonError::into_inner);
        let begun = Instant::now();
        loop {
            let found = told.iter().filter(|(_, _, span)| of_kind(span));
            let found: Vec<_> = found.cloned().collect();
            if wanted(&found) {
                return Ok(found);
            }
            let names: Vec<_> = told.iter().map(|(_, by, span)| (by, &span.name)).collect();
            ensure!(begun.elapsed() < PATIENCE, "told: {names:?}");
            let woken = more.wait_timeout(told, PATIENCE);
            told = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}

fn text(attributes: &[KeyValue], key: &str) -> String {
    let found = attributes.iter().find(|attribute| attribute.key == key);
    match found.and_then(|attribute| attribute.value.as_ref()?.value.clone()) {
        Some(Value::StringValue(text)) => text,
        _ => String::new(),
    }
}

/// Puts a key as part of the caller's trace.
fn put(url: &str, trace: u128, sampled: bool) -> anyhow::Result<()> {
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

fn start(program: &Program, members: usize, collector: &Collector) -> anyhow::Result<Cluster> {
    let address = collector.listen()?;
    let flags = [FLAGS[0].to_owned(), FLAGS[1].to_owned(), format!("{}={address}", FLAGS[2])];
    Cluster::start_in_memory(program, members, &flags)
}

/// The parts of a span that do not depend on which member answered.
fn outline((service, _, span): &Told) -> (String, String, Vec<u8>, i32, String) {
    let method = text(&span.attributes, "rpc.method");
    (service.clone(), span.name.clone(), span.parent_span_id.clone(), span.kind, method)
}

#[test]
fn a_call_is_told_as_etcd_tells_it() -> anyhow::Result<()> {
    let mut outlines = Vec::new();
    let etcd = match Program::etcd() {
        Ok(etcd) => etcd,
        Err(error) => {
            tools::skip("traces", &error.to_string());
            return Ok(());
        }
    };
    for program in [etcd, Program::kvd()?] {
        let collector = Collector::default();
        let cluster = start(&program, 1, &collector)?;
        let url = cluster.members()[0].client_url();
        put(url, 2, false)?;
        put(url, 1, true)?;
        let is_call = |span: &&Told| span.2.name.starts_with("etcdserverpb");
        let spans = collector.wait(1, |spans| spans.iter().any(|span| is_call(&span)))?;
        outlines.push(spans.iter().find(is_call).map(outline).context("just seen")?);
        let others = collector.wait(2, |_| true)?;
        ensure!(others.is_empty(), "its caller does not trace it: {others:?}");
        // Without a caller's trace, the member samples; here it samples everything.
        http::ask(url, "POST", "/v3/kv/put", r#"{"key":"YQ==","value":"MQ=="}"#)?;
        let is_drawn =
            |span: &Span| span.parent_span_id.is_empty() && span.name == "etcdserverpb.KV/Put";
        collector.wait_for(is_drawn, |spans| !spans.is_empty())?;
    }
    ensure!(outlines[0] == outlines[1], "{outlines:?}");
    Ok(())
}

#[test]
fn a_put_is_one_trace_over_all_members() -> anyhow::Result<()> {
    let collector = Collector::default();
    let cluster = start(&Program::kvd()?, 3, &collector)?;
    let names: BTreeSet<_> = ["m0", "m1", "m2"].map(str::to_owned).into();
    let mut forwarded = 0;
    for (asked, member) in (1..).zip(cluster.members()) {
        put(member.client_url(), asked, true)?;
        let by_name = |spans: &[Told]| {
            let mut steps: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
            for (_, instance, span) in spans {
                steps.entry(span.name.clone()).or_default().insert(instance.clone());
            }
            steps
        };
        let spans = collector.wait(asked, |spans| {
            let steps = by_name(spans);
            ["append", "apply"].iter().all(|step| steps.get(*step) == Some(&names))
                && steps.contains_key("etcdserverpb.KV/Put")
        })?;
        let steps = by_name(&spans);
        let call = spans.iter().find(|(_, _, span)| span.name == "etcdserverpb.KV/Put");
        let (_, instance, call) = call.context("just seen")?;
        ensure!(instance == member.name(), "asked {}: {steps:?}", member.name());
        ensure!(call.parent_span_id == 7_u64.to_be_bytes(), "{call:?}");
        for (_, _, step) in spans.iter().filter(|(_, _, span)| span.name != call.name) {
            ensure!(step.parent_span_id == call.span_id, "{step:?}");
            let within = call.start_time_unix_nano..=step.end_time_unix_nano;
            ensure!(within.contains(&step.start_time_unix_nano), "{step:?} of {call:?}");
        }
        forwarded += usize::from(steps.contains_key("propose"));
    }
    ensure!(forwarded == 2, "{forwarded} of three were asked by others than the leader");
    Ok(())
}
