//! Explains within two seconds why no endpoint answers: its name is unknown, nothing listens or answers there, the
//! server there does not speak gRPC, or the ends refuse each other's certificates.
//!
//! If there is no connection, the command continues until its own deadline and reports the outcome: a member may be
//! about to start, or it may have applied the request before it died. The other cases end the command.

use std::future::pending;
use std::io;
use std::time::Duration;

use futures_util::future::join_all;
use kvd_inspect::doctor::ROTATION;
use kvd_tls::{Cause, Refusal};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{sleep, timeout};

use super::address;
use super::encryption::{Encryption, encrypt};
use crate::failure::Failure;
use crate::output::progress;

/// Commands that finish within this time need no diagnosis.
const PATIENCE: Duration = Duration::from_millis(250);

/// Pause before a port without a listener is tried again: the member may be about to start.
const PAUSE: Duration = Duration::from_millis(400);

/// How long an endpoint has to answer the greeting. If it needs longer, it may still answer the command.
const ANSWER: Duration = Duration::from_millis(150);

/// Every HTTP/2 connection begins with this: the preface, and an empty SETTINGS frame.
const GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// The beginning of a TLS handshake, so incomplete that a server can only answer with an alert.
const TLS_GREETING: &[u8] = &[HANDSHAKE, 3, 1, 0, 5, 1, 0, 0, 1, 0];

/// Types of TLS records.
const ALERT: u8 = 0x15;
const HANDSHAKE: u8 = 0x16;

/// How long a lookup and a connection may take. Across continents, both take less than half of this.
const CONNECTING: Duration = Duration::from_secs(1);

/// How long a handshake and the first answer may take.
const SHAKING: Duration = Duration::from_secs(1);

/// Why an endpoint cannot answer.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Hopeless {
    /// The address cannot be looked up.
    NoSuchName(String),
    Nothing,
    /// The network does not even say that nothing listens.
    Silent,
    Tls,
    /// The member does not speak TLS, and closes the connection without a word.
    Plain,
    /// A web server or the port for members.
    OtherPort,
    OtherProtocol,
    /// The ends do not accept each other's certificates.
    Refused(Refusal),
}

impl Hopeless {
    /// Whether this may change before the command's deadline.
    fn may_pass(&self) -> bool {
        matches!(self, Self::NoSuchName(_) | Self::Nothing | Self::Silent)
    }

    fn advice(&self) -> String {
        let advice = match self {
            Self::NoSuchName(reason) => {
                return format!(
                    "its name cannot be looked up ({reason}): correct --endpoints, or the DNS"
                );
            }
            Self::Silent => {
                "no connection within a second: the address with --endpoints is wrong, its host is down, or a firewall \
                 drops the packets"
            }
            Self::OtherProtocol => {
                "another kind of server answers on this port: name the address of a member with --endpoints; \
                 clients use port 2379 by default"
            }
            Self::Nothing => {
                "nothing listens there: start the member, or name another address with --endpoints"
            }
            Self::Tls => {
                "it expects TLS: begin the address with https://, and name the authority that signed the member's \
                 certificate with --cacert"
            }
            Self::Plain => {
                "the member does not speak TLS on this port: use http instead of https, or leave out --cacert and \
                 --cert if the address has neither"
            }
            Self::OtherPort => {
                "it does not speak gRPC: clients use the port of --listen-client-urls, 2379 by default, \
                 and not the one for members, 2380"
            }
            Self::Refused(refusal) => {
                let advice = match refusal.cause {
                    Cause::NoCertificate => ": give one with --cert and --key",
                    Cause::UnknownAuthority => {
                        ": name the file of the right authority with --cacert"
                    }
                    Cause::WrongName => {
                        ": name the member with --endpoints as its certificate does, or add the name to the certificate"
                    }
                    Cause::Expired => {
                        ": renew the member's certificate, or correct this machine's clock"
                    }
                    _ => "",
                };
                return format!("{refusal}{advice}");
            }
        };
        advice.to_owned()
    }
}

/// Prints why endpoints do not answer. Never returns, so it can wait beside a command with any result.
pub(crate) async fn annotate<T>(endpoints: &[String], encryption: &Encryption) -> T {
    sleep(PATIENCE).await;
    let examined = endpoints.iter().map(|endpoint| examine(endpoint, encryption));
    for (endpoint, reason) in endpoints.iter().zip(join_all(examined).await) {
        if let Some(reason) = reason {
            progress::note(&format!("{endpoint}: {}", reason.advice()));
        }
    }
    pending().await
}

/// The remedy, if the TLS handshake with an endpoint fails because one end refuses the other's certificate.
pub(crate) async fn certificate_remedy(
    endpoint: &str,
    encryption: &Encryption,
) -> Option<&'static str> {
    let Hopeless::Refused(refusal) = examine(endpoint, encryption).await? else { return None };
    Some(match refusal.cause {
        Cause::Expired | Cause::NotYetValid | Cause::Revoked | Cause::BadCertificate => ROTATION,
        Cause::NoCertificate => "it needs a client certificate: add --cert and --key",
        Cause::RefusedByOther => {
            "it refuses the certificate in --cert; `kvctl tls inspect` with that file shows its dates and its CA. Renew it with the tool that made it"
        }
        Cause::UnknownAuthority => "name the CA of its certificate with --cacert",
        Cause::WrongName => {
            "use an address that its certificate names, or add this one to the certificate"
        }
        _ => return None,
    })
}

/// Prints why no endpoint answers yet. Returns only if none of them ever will.
pub(crate) async fn hopeless(endpoints: &[String], encryption: &Encryption) -> Failure {
    sleep(PATIENCE).await;
    let examine_all = async || examine_all(endpoints, encryption).await;
    let Some(mut reasons) = examine_all().await else { return pending().await };
    if reasons.iter().any(Hopeless::may_pass) {
        sleep(PAUSE).await;
        match examine_all().await {
            Some(again) => reasons = again,
            None => return pending().await,
        }
    }
    let lines = endpoints.iter().zip(&reasons);
    let lines = lines.map(|(endpoint, reason)| format!("{endpoint}: {}", reason.advice()));
    let advice = lines.collect::<Vec<_>>().join("\n");
    if reasons.iter().any(Hopeless::may_pass) {
        advice.lines().for_each(progress::note);
        return pending().await;
    }
    // The error text is etcdctl's, because scripts look for it.
    Failure { detail: Some(advice), ..Failure::error("context deadline exceeded") }
}

/// Why none of the endpoints can answer; `None` if one may still answer.
async fn examine_all(endpoints: &[String], encryption: &Encryption) -> Option<Vec<Hopeless>> {
    let examinations = endpoints.iter().map(|endpoint| examine(endpoint, encryption));
    join_all(examinations).await.into_iter().collect()
}

/// Why an endpoint cannot answer, if that is clear.
async fn examine(endpoint: &str, encryption: &Encryption) -> Option<Hopeless> {
    let url = encryption.url(endpoint)?;
    let (scheme, address, _path) = address::parts(&url);
    let is_encrypted = match scheme {
        "https" => true,
        "http" => false,
        _ => return None,
    };
    let stream = match reach(address).await {
        Ok(stream) => stream,
        Err(reason) => return reason,
    };
    let answer = match is_encrypted {
        true => shake_hands(address, stream, encryption).await,
        false => answer_to(GREETING, stream).await,
    };
    match answer {
        // A port with TLS may close the connection, send an alert, or explain itself in HTTP.
        Ok(said) if said.is_empty() || said[0] == ALERT || said == b"HTTP" => {
            let is_plain = said == b"HTTP";
            let said = answer_to(TLS_GREETING, reach(address).await.ok()?).await.ok()?;
            match said.first() {
                Some(&(ALERT | HANDSHAKE)) => Some(Hopeless::Tls),
                _ => is_plain.then_some(Hopeless::OtherPort),
            }
        }
        Ok(said) if !begins_http2(&said) => Some(Hopeless::OtherProtocol),
        Err(error) => {
            let refusal = error.get_ref()?.downcast_ref::<Refusal>()?;
            if refusal.cause != Cause::Broken {
                return Some(Hopeless::Refused(refusal.clone()));
            }
            // etcd without TLS closes such a connection. Otherwise, the next one may work.
            let said = answer_to(GREETING, reach(address).await.ok()?).await.ok()?;
            (said.len() == 4 && begins_http2(&said)).then_some(Hopeless::Plain)
        }
        _ => None,
    }
}

/// Makes a connection. The error is `None` if the reason is not clear.
async fn reach(address: &str) -> Result<TcpStream, Option<Hopeless>> {
    let connected = async {
        let found = lookup_host(address).await;
        let found = found.map_err(|error| Some(Hopeless::NoSuchName(error.to_string())))?;
        // Each of the name's addresses is tried, as the client does.
        let stream = TcpStream::connect(&*found.collect::<Vec<_>>()).await;
        stream.map_err(|error| match error.kind() {
            io::ErrorKind::ConnectionRefused => Some(Hopeless::Nothing),
            _ => None,
        })
    };
    timeout(CONNECTING, connected).await.unwrap_or(Err(Some(Hopeless::Silent)))
}

/// Whether these bytes can begin the answer of an HTTP/2 server: a frame of type SETTINGS, or GOAWAY if it stops.
fn begins_http2(said: &[u8]) -> bool {
    matches!(said, [_, _, _, 4 | 7] | [] | [_] | [_, _] | [_, _, _])
}

/// The first bytes of the response to a greeting over TLS. An error may hold a [`Refusal`].
async fn shake_hands(
    address: &str,
    stream: TcpStream,
    encryption: &Encryption,
) -> io::Result<Vec<u8>> {
    let asked = async {
        let mut stream = encrypt(encryption.settings.clone(), address, stream).await?;
        stream.write_all(GREETING).await?;
        let mut said = vec![0; 4];
        stream.read_exact(&mut said).await?;
        Ok(said)
    };
    timeout(SHAKING, asked).await?
}

/// The first four bytes of the response to a greeting; fewer if the connection ends.
async fn answer_to(greeting: &[u8], mut stream: TcpStream) -> io::Result<Vec<u8>> {
    let mut said = Vec::new();
    let asked = async {
        // A server that closes the connection before it has read everything resets it. That counts as a normal end.
        let _closed = stream.write_all(greeting).await;
        while said.len() < 4 && stream.read_buf(&mut said).await.unwrap_or_default() > 0 {}
        io::Result::Ok(())
    };
    timeout(ANSWER, asked).await??;
    said.truncate(4);
    Ok(said)
}

#[cfg(test)]
mod tests {
    use kvd_kit::wait;
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;
    use crate::connect::encryption::EncryptionArgs;

    /// A server that sends this response on each connection, depending on the first byte it receives.
    async fn serve(says: fn(u8) -> Option<&'static [u8]>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}/", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let mut silent = Vec::new();
            while let Ok((mut stream, _)) = listener.accept().await {
                match says(stream.read_u8().await.unwrap()) {
                    Some(says) => stream.write_all(says).await.unwrap(),
                    None => silent.push(stream),
                }
            }
        });
        endpoint
    }

    fn plain() -> Encryption {
        Encryption::resolve(EncryptionArgs::default(), |_| None).unwrap()
    }

    /// Repeats the examination until it finds this reason, because a busy machine can exceed its time limits.
    async fn finds(endpoint: &str, reason: Hopeless) {
        let is_found = async || Ok(examine(endpoint, &plain()).await.as_ref() == Some(&reason));
        wait::until_async(&format!("{reason:?} is found"), is_found).await.unwrap();
    }

    #[tokio::test]
    async fn ports_are_told_apart() {
        let settings = serve(|_| Some(b"\0\0\0\x04\0\0\0\0\0")).await;
        assert_eq!(examine(&settings, &plain()).await, None);
        let http = serve(|_| Some(b"HTTP/1.1 400 Bad Request\r\n\r\n")).await;
        finds(&http, Hopeless::OtherPort).await;
        let tls = serve(|first| {
            Some(if first == HANDSHAKE { b"\x15\x03\x01\0\x02\x02\x46" } else { b"" })
        });
        finds(&tls.await, Hopeless::Tls).await;
        let closing = serve(|_| Some(b"")).await;
        assert_eq!(
            examine(&closing, &plain()).await,
            None,
            "a forwarder whose member is not there yet"
        );
        let slow = serve(|_| None).await;
        assert_eq!(examine(&slow, &plain()).await, None);
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        finds(&closed.local_addr().unwrap().to_string(), Hopeless::Nothing).await;
    }
}
