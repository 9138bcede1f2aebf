//! Certificates for members and clients, made by OpenSSL as kubeadm makes them: RSA keys, clients with nothing but a
//! common name.

mod encrypted;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use kvd_client::{Options, Tls};
use tempfile::TempDir;

pub use self::encrypted::Encrypted;

/// The name of the client's files.
pub const CLIENT: &str = "healthcheck-client";

/// An authority and the certificates that it signed, as `<name>.crt` and `<name>.key`.
#[derive(Debug)]
pub struct Pki {
    folder: TempDir,
}

/// The owner and the purpose of a certificate.
#[derive(Clone, Copy, Debug)]
struct Subject<'a> {
    /// The owner, such as `/CN=name`.
    name: &'a str,
    /// `clientAuth`, `serverAuth` or both.
    usage: &'a str,
    /// Such as `DNS:localhost,IP:127.0.0.1`; empty for none.
    hosts: &'a str,
}

impl Pki {
    /// Makes an authority, certificates `server` and `peer` for members at these addresses, and one for a client.
    pub fn new(addresses: &[Ipv4Addr]) -> anyhow::Result<Self> {
        let pki = Self { folder: tempfile::Builder::new().prefix("kvd-pki-").tempdir()? };
        pki.openssl(&[
            "req",
            "-x509",
            "-newkey",
            "rsa:2048",
            "-nodes",
            "-keyout",
            "ca.key",
            "-out",
            "ca.crt",
            "-days",
            "3650",
            "-subj",
            "/CN=etcd-ca",
            "-addext",
            "keyUsage=critical,digitalSignature,keyEncipherment,keyCertSign,cRLSign",
        ])?;
        let addresses: String = addresses.iter().map(|address| format!(",IP:{address}")).collect();
        let hosts = format!("DNS:localhost,IP:127.0.0.1{addresses}");
        let member = Subject { name: "/CN=node", usage: "serverAuth,clientAuth", hosts: &hosts };
        pki.issue("server", member)?;
        pki.issue("peer", member)?;
        let client =
            Subject { name: "/CN=kube-etcd-healthcheck-client", usage: "clientAuth", hosts: "" };
        pki.issue(CLIENT, client)?;
        Ok(pki)
    }

    /// The folder of the files.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The path of a file, such as `ca.crt`.
    pub fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Makes a certificate that the authority signs.
    fn issue(&self, name: &str, subject: Subject<'_>) -> anyhow::Result<()> {
        let [key, request, certificate, extensions] =
            ["key", "csr", "crt", "ext"].map(|end| format!("{name}.{end}"));
        let hosts = match subject.hosts {
            "" => String::new(),
            hosts => format!("subjectAltName={hosts}\n"),
        };
        let text = format!(
            "keyUsage=critical,digitalSignature,keyEncipherment\nbasicConstraints=critical,CA:FALSE\n\
             extendedKeyUsage={}\n{hosts}",
            subject.usage
        );
        std::fs::write(self.file(&extensions), text)?;
        self.openssl(&[
            "req",
            "-newkey",
            "rsa:2048",
            "-nodes",
            "-keyout",
            &key,
            "-out",
            &request,
            "-subj",
            subject.name,
        ])?;
        self.openssl(&[
            "x509",
            "-req",
            "-in",
            &request,
            "-CA",
            "ca.crt",
            "-CAkey",
            "ca.key",
            "-CAcreateserial",
            "-out",
            &certificate,
            "-extfile",
            &extensions,
            "-days",
            "365",
        ])
    }

    /// Runs OpenSSL in the folder.
    pub fn openssl(&self, arguments: &[&str]) -> anyhow::Result<()> {
        let done = Command::new(kvd_kit::programs::find("openssl")?)
            .args(arguments)
            .current_dir(self.folder())
            .output();
        let done = done.context("running openssl")?;
        let errors = String::from_utf8_lossy(&done.stderr);
        ensure!(done.status.success(), "openssl {arguments:?}: {errors}");
        Ok(())
    }

    /// kubeadm's flags for encrypted ports.
    pub fn flags(&self) -> Vec<String> {
        let file = |name: &str| self.file(name).display().to_string();
        vec![
            format!("--cert-file={}", file("server.crt")),
            format!("--key-file={}", file("server.key")),
            "--client-cert-auth=true".to_owned(),
            format!("--trusted-ca-file={}", file("ca.crt")),
            format!("--peer-cert-file={}", file("peer.crt")),
            format!("--peer-key-file={}", file("peer.key")),
            "--peer-client-cert-auth=true".to_owned(),
            format!("--peer-trusted-ca-file={}", file("ca.crt")),
        ]
    }

    /// The options of a client with the client's certificate.
    pub fn options(&self, endpoints: &[String]) -> Options {
        let identity = [".crt", ".key"].map(|end| self.file(&format!("{CLIENT}{end}")));
        let [certificate, key] = identity;
        let tls = Tls::new().ca_file(self.file("ca.crt")).identity_files(certificate, key);
        Options::new(endpoints.to_vec()).tls(tls)
    }
}
