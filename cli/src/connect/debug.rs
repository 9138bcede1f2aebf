//! `--debug`: prints the settings for the connection, and then the client's log. Neither has a password or a token.

use std::io::{self, Write};

use kvd_client::{Credentials, Options};
use kvd_tls::Source;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use super::encryption::Encryption;
use crate::output::progress::note;

/// Prints the settings as etcdctl does, by the names of their variables, and turns the log on.
pub(crate) fn start(options: &Options, encryption: &Encryption) {
    let file = |source: Option<&Source>| {
        source.and_then(Source::path).map(|path| path.display().to_string()).unwrap_or_default()
    };
    let (tls, identity) = (&encryption.settings, encryption.settings.identity.as_ref());
    let user = match &options.credentials {
        Some(Credentials::Password { user, .. }) => user.clone(),
        _ => String::new(),
    };
    for (name, value) in [
        ("CACERT", file(tls.authorities.as_ref())),
        ("CERT", file(identity.map(|own| &own.certificate))),
        ("COMMAND_TIMEOUT", format!("{:?}", options.request_timeout)),
        ("DEBUG", true.to_string()),
        ("DIAL_TIMEOUT", format!("{:?}", options.connect_timeout)),
        ("ENDPOINTS", format!("[{}]", options.endpoints.join(","))),
        ("INSECURE_SKIP_TLS_VERIFY", tls.skips_verification.to_string()),
        ("INSECURE_TRANSPORT", (!encryption.is_default).to_string()),
        ("KEEPALIVE_TIME", format!("{:?}", options.keep_alive_interval)),
        ("KEEPALIVE_TIMEOUT", format!("{:?}", options.keep_alive_timeout)),
        ("KEY", file(identity.map(|own| &own.key))),
        ("USER", user),
    ] {
        note(&format!("ETCDCTL_{name}={value}"));
    }
    let lines = tracing_subscriber::fmt::layer().with_ansi(false).with_writer(|| Notes);
    let client = Targets::new().with_target("kvd_client", LevelFilter::DEBUG);
    let _already_started = tracing_subscriber::registry().with(lines).with(client).try_init();
}

/// Escapes each line of the log, because it may hold a server's text.
struct Notes;

impl Write for Notes {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        note(String::from_utf8_lossy(line).trim_end());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
