//! Connections: sockets, TLS, and HTTP/1.1 and HTTP/2 on one port. A member and the gateway both serve with this crate,
//! so they have the same limits and explain a refusal in the same words.
//!
//! It does not know what a request means.

mod client;
pub mod encryption;
pub mod listen;
pub mod request;
pub mod shutdown;
pub mod transport;

pub use self::client::{Client, Connection, Window};
