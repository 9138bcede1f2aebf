//! gRPC on the client port, below the services.
//!
//! ```text
//! request -> interceptor -> Call -> one_request, or a stream of them -> service -> one_message or many_messages
//! ```
//!
//! Every request message is read by [`request_message`], which alone decides whether it is too large. No service is
//! generated: tonic knows no budget, would copy each message, allocate a dozen times per call, and encode the same keys
//! and events again for every client. Its code for each method also takes long to compile.

pub(crate) mod account;
pub(crate) mod call;
pub(crate) mod caller;
mod deadline;
pub(crate) mod interceptor;
pub(crate) mod limits;
pub(crate) mod many_messages;
pub(crate) mod messages;
pub(crate) mod methods;
mod observe;
pub(crate) mod one_message;
pub(crate) mod one_request;
pub(crate) mod request_id;
pub mod request_message;
pub(crate) mod retained;
pub(crate) mod status;
pub(crate) mod txn_parts;
