//! The name in the first message of an encrypted connection, which is readable for everybody on its way.

use rustls::server::Acceptor;

/// The server that a client asks for, as the first bytes of its connection say it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Greeting {
    /// More bytes are needed.
    Incomplete,
    /// The client asks for a server of this name.
    For(String),
    /// The connection is not encrypted, or the client names no server.
    Nameless,
}

impl Greeting {
    /// Reads the first bytes of a connection.
    #[must_use]
    pub fn read(mut bytes: &[u8]) -> Self {
        let mut acceptor = Acceptor::default();
        loop {
            match acceptor.read_tls(&mut bytes) {
                Ok(0) | Err(_) => return Self::Incomplete,
                Ok(_) => {}
            }
            match acceptor.accept() {
                Ok(None) => {}
                Ok(Some(accepted)) => {
                    let name = accepted.client_hello().server_name().map(str::to_owned);
                    return name.map_or(Self::Nameless, Self::For);
                }
                Err(_other_protocol) => return Self::Nameless,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rustls::{ClientConfig, ClientConnection, RootCertStore};

    use super::*;

    fn hello(name: &'static str) -> Vec<u8> {
        let config = ClientConfig::builder_with_provider(crate::protocol::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(RootCertStore::empty())
            .with_no_client_auth();
        let mut client = ClientConnection::new(Arc::new(config), name.try_into().unwrap()).unwrap();
        let mut bytes = Vec::new();
        client.write_tls(&mut bytes).unwrap();
        bytes
    }

    #[test]
    fn the_name_is_read_once_it_is_there() {
        let hello = hello("a.kv.example");
        let named = Greeting::For("a.kv.example".to_owned());
        assert_eq!(Greeting::read(&hello), named);
        let cut = (0..hello.len()).map(|length| Greeting::read(&hello[..length]));
        assert!(cut.into_iter().all(|greeting| greeting == Greeting::Incomplete));
    }

    #[test]
    fn others_have_no_name() {
        assert_eq!(Greeting::read(&hello("10.0.0.1")), Greeting::Nameless, "an address");
        let plain = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
        assert_eq!(Greeting::read(plain), Greeting::Nameless);
    }
}
