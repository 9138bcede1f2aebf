//! Three members contribute to the one trace of a put.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};
use kvd_kit::cluster::Program;
use kvd_tests::traces::{Collector, Told, put, start};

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
