//! `endpoint damage`: the values that members cannot read.

use kvd_client::Client;
use kvd_inspect::text;

use crate::failure::Failure;
use crate::global::Global;
use crate::output::json::{self, Object};
use crate::output::{Columns, Format, OWN_FORMATS, Outcome};

pub(super) async fn list(
    global: &Global,
    client: &Client,
    endpoints: Vec<String>,
    give_up: bool,
) -> Result<Outcome, Failure> {
    global.printer.allow(&OWN_FORMATS)?;
    let (mut found, mut stderr) = (Vec::new(), Vec::new());
    for endpoint in &endpoints {
        match client.at(endpoint)?.damage(give_up).await.map_err(Failure::from) {
            Ok(reply) => {
                found.extend(reply.damaged.into_iter().map(|it| (endpoint, "damaged", it)));
                found.extend(reply.lost.into_iter().map(|it| (endpoint, "lost", it)));
            }
            Err(Failure { text, .. }) => {
                stderr.push(format!("Failed to ask endpoint {endpoint} ({text})"));
            }
        }
    }
    let rows = found.iter().map(|(endpoint, state, it)| {
        vec![(*endpoint).clone(), (*state).to_owned(), it.revision.to_string(), text::key(&it.key)]
    });
    let columns =
        Columns { titles: vec!["endpoint", "state", "revision", "key"], rows: rows.collect() };
    let stdout = match global.printer.format {
        Format::Table => columns.table(),
        Format::Json | Format::Own => {
            json::line(json::array(found.iter().map(|(at, state, it)| {
                let value = Object::new().text("endpoint", at).text("state", state);
                value.raw("revision", it.revision).bytes("key", &it.key)
            })))
        }
        _ => columns.simple(),
    };
    Ok(Outcome { stdout, code: u8::from(!found.is_empty() || !stderr.is_empty()), stderr })
}
