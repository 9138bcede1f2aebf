//! gRPC on the client port, below the services.

pub(crate) mod caller;
pub(crate) mod deadline;
pub(crate) mod generated;
pub(crate) mod interceptor;
pub(crate) mod limits;
pub(crate) mod many_messages;
pub(crate) mod messages;
pub(crate) mod methods;
pub(crate) mod observe;
pub(crate) mod one_message;
pub(crate) mod request_id;
pub mod request_message;
pub(crate) mod retained;
pub(crate) mod status;
pub(crate) mod txn_parts;
