//! TLS for servers and clients of etcd's protocol.
//!
//! - [`Acceptor`] and [`Connector`] make encrypted connections. Certificates, keys and lists come from files that may
//!   change at any time ([`Acceptor::refresh`]): new connections then use the new files, all of them or none.
//! - Certificates are accepted and refused as by Go, in which etcd is written. A weak one gets a [`Warning`].
//! - A failed handshake is a [`Refusal`]: its cause, and a sentence that says what to do.
//! - [`Certificate`] has the owner, the names and the validity of a certificate.
//!
//! Sessions are never resumed. So each connection proves its identity anew, and a certificate that has expired or was
//! revoked is of no use.

mod accept;
mod certificate;
mod chain;
mod connect;
mod crypto;
mod delegate;
mod der;
mod files;
mod greeting;
mod hello;
#[cfg(feature = "issue")]
pub mod issue;
mod live;
pub mod p521;
mod pem;
mod protocol;
mod refusal;
mod shapes;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod testing;
mod verify;

#[cfg(test)]
mod chain_tests;
#[cfg(test)]
#[cfg(feature = "issue")]
mod tests;

pub use crate::accept::{Accepted, Acceptor, Clients, ServerSettings};
pub use crate::certificate::{Certificate, date, now};
pub use crate::chain::Warning;
pub use crate::connect::{ClientSettings, Connector, Encrypted};
pub use crate::files::{FileError, Identity, Source};
pub use crate::greeting::Greeting;
pub use crate::hello::Greeted;
pub use crate::live::{Expiry, Refreshed};
pub use crate::protocol::{Protocol, ProtocolError, Version};
pub use crate::refusal::{Cause, Refusal};
pub use crate::verify::Allowed;
