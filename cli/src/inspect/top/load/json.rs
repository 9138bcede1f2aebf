//! A ranking as JSON for programs; pure. Unknown values are null.

use bytes::Bytes;
use kvd_client::proto::insight::{
    Client, ClientUsage, KeyUsage, Missing, Size, SlowRequest, Usage,
};
use serde_json::{Value, json};

use super::ranking::{Prefix, Ranking, Rows, ratio};
use crate::output::own_json;

pub(super) fn ranking(ranking: &Ranking) -> Value {
    let missing = |it: &Missing| json!({ "member": it.member, "error": it.error });
    let mut all = json!({
        "seconds": ratio(ranking.covered_ms, 1000),
        "usage": usage(ranking, &ranking.total),
        "slow": Vec::from_iter(ranking.slow.iter().map(slow)),
        "missing": Vec::from_iter(ranking.missing.iter().map(missing)),
    });
    match &ranking.rows {
        Rows::Clients(clients) => {
            let row = |it: &ClientUsage| {
                let usage = it.usage.map(|it| usage(ranking, &it));
                let fields = json!({ "client": it.client.as_ref().map(client), "usage": usage });
                with_prefix(fields, it.prefix.as_ref())
            };
            all["clients"] = clients.iter().map(row).collect();
        }
        Rows::Prefixes(prefixes, total) => {
            let row = |it: &Prefix| {
                let usage = it.usage.map(|it| usage(ranking, &it));
                let fields = json!({ "usage": usage, "size": it.size.as_ref().map(size) });
                with_prefix(fields, Some(&it.prefix))
            };
            all["prefixes"] = prefixes.iter().map(row).collect();
            all["size"] = total.as_ref().ok().map(size).into();
            all["size_error"] = total.as_ref().err().cloned().into();
        }
        Rows::Keys { culprit, keys, directories } => {
            let row = |it: &KeyUsage| {
                let mut fields = Value::from_iter(own_json::object([("key", &it.key)]));
                fields["usage"] = it.usage.map(|it| usage(ranking, &it)).into();
                for (name, text) in [("kind", &it.kind), ("writer", &it.writer)] {
                    fields[name] = Some(text.clone()).filter(|text| !text.is_empty()).into();
                }
                fields
            };
            all["culprit"] = culprit.clone().into();
            all["keys"] = keys.iter().map(row).collect();
            all["directories"] = directories.iter().map(row).collect();
        }
    }
    all
}

fn usage(ranking: &Ranking, usage: &Usage) -> Value {
    json!({
        "share": ranking.share(usage),
        "cost_per_second": ranking.per_second(usage.cost),
        "requests_per_second": ranking.per_second(usage.requests),
        "writes_per_second": ranking.per_second(usage.writes),
        "bytes_in_per_second": ranking.per_second(usage.bytes_in),
        "bytes_out_per_second": ranking.per_second(usage.bytes_out),
        "refusals_per_second": ranking.per_second(usage.refusals),
        "waiting_ms_per_second": ranking.per_second(usage.waiting_us) / 1000.0,
        "watches": usage.watches,
    })
}

fn size(size: &Size) -> Value {
    json!({ "keys": size.keys, "live_bytes": size.live_bytes, "history_bytes": size.history_bytes })
}

fn client(client: &Client) -> Value {
    json!({ "user": client.user, "certificate": client.certificate, "address": client.address })
}

fn slow(request: &SlowRequest) -> Value {
    let steps = request.steps.iter();
    let steps =
        steps.map(|step| json!({ "step": step.name, "took_ms": ratio(step.took_us, 1000) }));
    let fields = json!({
        "begun_unix_ms": request.begun_ms,
        "took_ms": ratio(request.took_us, 1000),
        "member": request.member,
        "method": request.method,
        "client": request.client.as_ref().map(client),
        "code": request.code,
        "bytes_out": request.bytes_out,
        "steps": Vec::from_iter(steps),
    });
    with_prefix(fields, request.prefix.as_ref())
}

fn with_prefix(mut fields: Value, prefix: Option<&Bytes>) -> Value {
    match prefix {
        Some(prefix) => {
            for (name, text) in own_json::object([("prefix", prefix)]) {
                fields[name] = text;
            }
        }
        None => fields["prefix"] = Value::Null,
    }
    fields
}

#[cfg(test)]
mod tests {
    use super::super::ranking::tests::{load, sizes};
    use super::*;

    #[test]
    fn programs_get_rates_and_whole_prefixes() {
        let json = ranking(&Ranking::of_clients(load(), 1));
        let [first] = &json["clients"].as_array().unwrap()[..] else { panic!("{json}") };
        assert_eq!(
            (&first["client"]["user"], &first["prefix_b64"]),
            (&json!("a\x1b"), &json!("L2H/Lw=="))
        );
        assert_eq!(
            (&first["usage"]["share"], &first["usage"]["requests_per_second"]),
            (&json!(0.9), &json!(450.0))
        );
        assert_eq!(json["slow"][0]["steps"][1], json!({ "step": "read", "took_ms": 0.5 }));
        assert_eq!(json["missing"][0]["member"], "m\x1b2");

        let json = ranking(&Ranking::of_prefixes(load(), Ok(sizes()), 1));
        let size = json!({ "keys": 900, "live_bytes": 900_000, "history_bytes": 9000 });
        assert_eq!(json["prefixes"][1], json!({ "prefix": "/idle/", "usage": null, "size": size }));
    }
}
