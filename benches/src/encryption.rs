//! Certificates for encrypted targets. All targets use the same, so that cryptography costs them the same.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::{Context as _, Result};
use kvd_tls::issue::{Authority, Issued, Order};
use kvd_tls::{ClientSettings, Connector, Identity, Source};

/// The certificate of all members and of this client, and its authority.
struct Made {
    authority: String,
    own: Issued,
    connector: Connector,
}

fn made() -> Result<&'static Made> {
    static MADE: OnceLock<Made> = OnceLock::new();
    if let Some(made) = MADE.get() {
        return Ok(made);
    }
    let authority = Authority::create("kvbench", 30)?;
    let own = authority.issue(&Order {
        common_name: "kvbench".to_owned(),
        names: vec!["127.0.0.1".to_owned()],
        for_server: true,
        for_client: true,
        days: 0..30,
        ..Order::default()
    })?;
    let text = |pem: &str| Source::Text(pem.as_bytes().into());
    let connector = Connector::new(ClientSettings {
        authorities: Some(text(&authority.own().certificate)),
        identity: Some(Identity { certificate: text(&own.certificate), key: text(&own.key) }),
        ..ClientSettings::default()
    })?;
    let authority = authority.own().certificate.clone();
    Ok(MADE.get_or_init(|| Made { authority, own, connector }))
}

/// Makes encrypted connections with a client certificate.
pub(crate) fn connector() -> Result<&'static Connector> {
    Ok(&made()?.connector)
}

/// The files of the CA, the certificate and its key in a cluster's folder.
pub(crate) fn files(folder: &Path) -> [PathBuf; 3] {
    ["ca.crt", "own.crt", "own.key"].map(|name| folder.join(name))
}

/// The flags of the programs in Go for the cluster in this folder; none unless it is encrypted.
pub(crate) fn go_flags(folder: &Path) -> impl Iterator<Item = String> {
    let named =
        ["ca", "cert", "key"].into_iter().zip(files(folder)).filter(|(_, file)| file.exists());
    named.map(|(flag, file)| format!("-{flag}={}", file.display()))
}

/// Writes the certificates to a folder, and returns the flags that name them.
pub(crate) fn flags(folder: &Path) -> Result<Vec<String>> {
    let (made, [authority, certificate, key]) = (made()?, files(folder));
    for (path, text) in [
        (&authority, &made.authority),
        (&certificate, &made.own.certificate),
        (&key, &made.own.key),
    ] {
        fs::write(path, text).with_context(|| path.display().to_string())?;
    }
    let kinds = ["", "peer-"].into_iter();
    let flags = kinds.flat_map(|kind| {
        [
            format!("--{kind}cert-file={}", certificate.display()),
            format!("--{kind}key-file={}", key.display()),
            format!("--{kind}trusted-ca-file={}", authority.display()),
        ]
    });
    Ok(flags.collect())
}
