//! The keys, signatures and key exchanges of Go's TLS. `ring` computes the usual ones, and libraries in plain Rust
//! compute the rest.

mod exchange;
mod private;
mod public;

pub(crate) use self::exchange::{CHEAP_GROUPS, COSTLY_GROUPS, HYBRID_GROUPS};
pub(crate) use self::private::PrivateKey;
pub(crate) use self::public::{Curve, Method, PublicKey, SCHEMES, Unsupported};
