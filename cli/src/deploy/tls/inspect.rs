//! `tls inspect`: what certificates say, and whether they are valid at the moment.

use std::time::Duration;

use clap::Args;
use kvd_tls::{Certificate, ClientSettings, Source, date, now};
use serde::Serialize;
use tokio::time::timeout;

use crate::connect::encryption::connect;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::{Format, Outcome, terminal};

const DAY_SECONDS: i64 = 24 * 60 * 60;

/// Command-line arguments.
#[derive(Args)]
pub(super) struct Inspect {
    /// Files with certificates, or addresses of servers such as https://10.0.0.1:2379
    #[arg(value_name = "FILE|URL", required = true)]
    from: Vec<String>,
}

/// One certificate, for `-w json`.
#[derive(Serialize)]
struct Shown<'a> {
    from: &'a str,
    owner: &'a str,
    organizations: &'a [String],
    names: Vec<String>,
    not_before: String,
    not_after: String,
    days_left: i64,
    signed_by: &'a str,
    is_authority: bool,
    serial: String,
}

impl Inspect {
    pub(super) async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        global.printer.allow(&[Format::Simple, Format::Json])?;
        let mut found = Vec::new();
        for from in &self.from {
            let certificates = match from.strip_prefix("https://") {
                Some(address) => of_server(address, global).await?,
                None => Certificate::read(&Source::File(from.into()))
                    .map_err(|error| Failure::error(error.to_string()))?,
            };
            found.extend(certificates.into_iter().map(|certificate| (from, certificate)));
        }
        let now = now();
        let shown: Vec<Shown<'_>> =
            found.iter().map(|(from, certificate)| Shown::of(from, certificate, now)).collect();
        Ok(Outcome::printed(if global.printer.format != Format::Simple {
            terminal::json(serde_json::to_string(&shown).unwrap_or_default()) + "\n"
        } else {
            shown.iter().map(Shown::to_text).collect()
        }))
    }
}

/// The certificates that a server presents. They are shown even if this client would not accept them.
async fn of_server(address: &str, global: &Global) -> Result<Vec<Certificate>, Failure> {
    let failed = |error: String| Failure::bad_connection(format!("{address}: {error}"));
    let settings =
        ClientSettings { skips_verification: true, ..global.encryption.settings.clone() };
    let limit: Duration = global.options.connect_timeout;
    let (_, server, _path) = crate::connect::address::parts(address);
    let stream = timeout(limit, connect(settings, server)).await;
    let stream = stream.map_err(|_| failed(format!("no connection within {limit:?}")))?;
    Ok(stream.map_err(|error| failed(error.to_string()))?.server())
}

impl<'a> Shown<'a> {
    fn of(from: &'a str, certificate: &'a Certificate, now: i64) -> Self {
        Self {
            from,
            owner: &certificate.common_name,
            organizations: &certificate.organizations,
            names: certificate.names(),
            not_before: date(certificate.not_before),
            not_after: date(certificate.not_after),
            days_left: (certificate.not_after - now).div_euclid(DAY_SECONDS),
            signed_by: &certificate.issuer,
            is_authority: certificate.is_authority,
            serial: certificate.serial.iter().map(|byte| format!("{byte:02x}")).collect(),
        }
    }

    fn to_text(&self) -> String {
        let kind = if self.is_authority { " (an authority)" } else { "" };
        let names = if self.names.is_empty() { "none".to_owned() } else { self.names.join(", ") };
        let left = match self.days_left {
            ..0 => "expired".to_owned(),
            days => format!("{days} days left"),
        };
        let [owner, names, signed_by] =
            [self.owner, &names, self.signed_by].map(|text| terminal::key(text.as_bytes()));
        format!(
            "{}\n  owner      {owner}{kind}\n  names      {names}\n  valid      from {} to {}, {left}\n  signed by  {signed_by}\n",
            self.from, self.not_before, self.not_after,
        )
    }
}
