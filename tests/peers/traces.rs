//! A collector receives the same span of a call from kvd as from a real etcd.

use anyhow::{Context as _, ensure};
use kvd_kit::cluster::Program;
use kvd_tests::http;
use kvd_tests::traces::{Collector, Told, put, start, text};
use opentelemetry_proto::tonic::trace::v1::Span;

/// The parts of a span that do not depend on which member answered.
fn outline((service, _, span): &Told) -> (String, String, Vec<u8>, i32, String) {
    let method = text(&span.attributes, "rpc.method");
    (service.clone(), span.name.clone(), span.parent_span_id.clone(), span.kind, method)
}

#[test]
fn a_call_is_told_as_etcd_tells_it() -> anyhow::Result<()> {
    let mut outlines = Vec::new();
    for program in [Program::etcd()?, Program::kvd()?] {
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
