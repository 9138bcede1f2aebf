//! The protocol buffers: etcd's client services, the standard health service and kvd's own services, as Rust types,
//! clients and server traits.
//!
//! Every name, number and type of etcd's client services is the same as etcd's; a test compares them with a
//! table. Keys and values are [`bytes::Bytes`], slices of the message in which they arrived. The messages are not
//! interpreted here.

mod codec;

/// Declares the module of a package. `tests/generated.rs` generates its content.
macro_rules! wire {
    ($(#[$doc:meta])* $module:ident = $name:literal) => {
        $(#[$doc])*
        #[allow(
            missing_docs,
            unused_qualifications,
            clippy::all,
            clippy::use_self,
            clippy::allow_attributes_without_reason,
            rustdoc::all,
            reason = "generated from the .proto files, which say what each item is"
        )]
        pub mod $module {
            include!(concat!("generated/", $name, ".rs"));
        }
    };
}

wire! {
    /// Keys and their changes (`etcd/kv.proto`).
    mvccpb = "mvccpb"
}
wire! {
    /// Users, roles and permissions (`etcd/auth.proto`).
    authpb = "authpb"
}
wire! {
    /// The services of etcd v3 (`etcd/rpc.proto`).
    etcdserverpb = "etcdserverpb"
}
wire! {
    /// Locks (`etcd/lock.proto`).
    v3lockpb = "v3lockpb"
}
wire! {
    /// Elections (`etcd/election.proto`).
    v3electionpb = "v3electionpb"
}

/// The descriptors of all files, as a `google.protobuf.FileDescriptorSet`, for code that handles messages by their
/// names.
pub const DESCRIPTORS: &[u8] = include_bytes!("generated/descriptors.bin");

pub use codec::Codec;

/// The codec's decoder and buffers, for services that are written by hand.
pub use tonic_prost::{ProstCodec, ProstDecoder};

pub use grpc::health::v1 as health;
pub use kvd::insight::v1 as insight;
pub use kvd::members::v1 as members;
pub use kvd::migration::v1 as migration;
pub use kvd::peer::v1 as peer;
pub use kvd::quota::v1 as quota;
pub use kvd::v1 as session;

// Generated code refers to types of other packages with one `super` for each part of the package name, so the modules
// are nested.
mod grpc {
    pub(crate) mod health {
        wire! {
            /// The standard health service (`grpc/health.proto`).
            v1 = "grpc.health.v1"
        }
    }
}

mod kvd {
    wire! {
        /// Request ids of clients, so that a repeated request is applied once (`kvd/session.proto`).
        v1 = "kvd.v1"
    }
    pub(crate) mod insight {
        wire! {
            /// Accounting, and what the console shows (`kvd/insight.proto`).
            v1 = "kvd.insight.v1"
        }
    }
    pub(crate) mod members {
        wire! {
            /// The progress of the members (`kvd/members.proto`).
            v1 = "kvd.members.v1"
        }
    }
    pub(crate) mod migration {
        wire! {
            /// The copy of another cluster's history (`kvd/migration.proto`).
            v1 = "kvd.migration.v1"
        }
    }
    pub(crate) mod peer {
        wire! {
            /// The protocol between members (`kvd/peer.proto`).
            v1 = "kvd.peer.v1"
        }
    }
    pub(crate) mod quota {
        wire! {
            /// Quotas of prefixes and users (`kvd/quota.proto`).
            v1 = "kvd.quota.v1"
        }
    }
}

/// How clients, proxies that end the encryption, and members understand each other.
pub mod proxy {
    /// A path that begins with this and a member's name leads to that member.
    pub const MEMBER_PATH: &str = "/m/";
    /// Header with the scheme by which the client reached the proxy.
    pub const SCHEME: &str = "x-forwarded-proto";
    /// Header with the common name in the client's certificate, in Base64.
    pub const CLIENT_NAME: &str = "kvd-client-name-bin";
    /// The error of a proxy that sent a request to no member. etcd's client for Go also repeats writes after it.
    pub const NOT_SENT: &str = "there is no connection available";
}

/// How a member tells clients that they should use another one.
pub mod unready {
    /// Begins a line in the `errors` of its status; the cause follows.
    pub const PREFIX: &str = "kvd: not ready: ";
    /// Metadata with the cause, for responses whose text is fixed.
    pub const CAUSE: &str = "kvd-cause";

    /// The cause, if this status says that its member is not ready.
    #[must_use]
    pub fn cause(status: &crate::etcdserverpb::StatusResponse) -> Option<&str> {
        status.errors.iter().find_map(|error| error.strip_prefix(PREFIX))
    }
}
