//! Mistakes that kvctl explains without a member. Every server here listens on the loopback interface and belongs to
//! the test.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::thread;

use anyhow::{Context, Result, ensure};
use kvd_tls::issue::Issued;
use kvd_tls::{Acceptor, Identity, Protocol, ServerSettings, Source};
use tempfile::TempDir;

use crate::kvctl::diagnosis::{Silent, explains};
use crate::kvctl::golden::Closed;
use crate::kvctl::office::Office;
use crate::kvctl::support::{KVCTL, bare};

/// A server that gives this answer to everything.
fn answering(answer: &'static [u8]) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let endpoint = listener.local_addr()?.to_string();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // The client may have gone.
            let _gone = stream.read(&mut [0; 64]).and_then(|_| stream.write_all(answer));
        }
    });
    Ok(endpoint)
}

#[test]
fn an_endless_value_is_refused() -> Result<()> {
    let mut command = bare(*KVCTL);
    let closed = Closed::hold()?;
    command.args(["--endpoints", &closed.real("127.0.0.1:1"), "put", "a"]);
    let output = command.stdin(File::open("/dev/zero")?).output()?;
    let errors = String::from_utf8(output.stderr)?;
    let begin = "Error: stdin is too large for a value: it has more than ";
    ensure!(output.status.code() == Some(1) && errors.starts_with(begin), "{errors}");
    Ok(())
}

#[test]
fn an_address_without_a_member_is_explained() -> Result<()> {
    // A label of a name has at most 63 characters, so that no DNS server is asked.
    let name = format!("{}:2379", "a".repeat(64));
    explains(&name, &[], "its name cannot be looked up", "--endpoints")?;
    let closed = Closed::hold()?;
    explains(&closed.real("127.0.0.1:1"), &[], "nothing listens there", "start the member")?;
    let web = answering(b"HTTP/1.1 404 Not Found\r\n\r\n")?;
    explains(&web, &[], "does not speak gRPC", "--listen-client-urls")?;
    let shell = answering(b"SSH-2.0-OpenSSH_10.0\r\n")?;
    explains(&shell, &[], "another kind of server", "--endpoints")?;
    explains(&format!("https://{web}"), &[], "does not speak TLS", "use http instead of https")
}

#[test]
fn a_silent_network_is_explained() -> Result<()> {
    let silent = Silent::new()?;
    explains(&silent.endpoint, &[], "no connection within a second", "firewall")
}

/// A server that only shakes hands.
fn server(office: &Office, name: &str, days: std::ops::Range<i32>) -> Result<String> {
    let Issued { certificate, key } = office.issue(name, days)?;
    let text = |text: String| Source::Text(text.into_bytes().into());
    let identity = Identity { certificate: text(certificate), key: text(key) };
    let protocol = Protocol::default();
    let acceptor = Acceptor::new(ServerSettings { identity, clients: None, protocol })?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    listener.set_nonblocking(true)?;
    let endpoint = format!("https://{}", listener.local_addr()?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    thread::spawn(move || {
        runtime.block_on(async {
            let listener = tokio::net::TcpListener::from_std(listener)?;
            loop {
                let _refused = acceptor.accept(listener.accept().await?.0).await;
            }
            #[allow(unreachable_code, reason = "it names the type of errors")]
            std::io::Result::Ok(())
        })
    });
    Ok(endpoint)
}

#[test]
fn a_certificate_that_does_not_fit_is_explained() -> Result<()> {
    let office = Office::new()?;
    let authority = office.path("ca.crt");
    let known = ["--cacert", authority.to_str().context("a path")?];
    let good = server(&office, "127.0.0.1", 0..5)?;
    explains(&good, &[], "authority", "--cacert")?;
    let other = server(&office, "other.test", 0..5)?;
    explains(&other, &known, "other.test", "--endpoints")?;
    let old = server(&office, "127.0.0.1", -5..-1)?;
    explains(&old, &known, "expired", "renew")
}

#[test]
fn kvds_own_data_directory_needs_no_migration() -> Result<()> {
    let folder = TempDir::new()?;
    let (member, data_dir) = (folder.path().join("member"), folder.path().as_os_str());
    std::fs::create_dir(&member)?;
    std::fs::write(member.join("FORMAT"), "")?;
    let arguments = ["migrate", "--target-version=3.5", "--data-dir"].map(OsStr::new);
    let mut kvctl = bare(*KVCTL);
    let output = kvctl.args(arguments).arg(data_dir).output()?;
    let told = String::from_utf8(output.stderr)?;
    ensure!(output.status.success() && told.starts_with("nothing to migrate: "), "{told}");
    Ok(())
}
