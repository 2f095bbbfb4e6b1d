//! Defines the wire protocol: etcd v3's messages and services, and their conversions to `kv_types`.
//!
//! * [`pb`] is generated from `proto/`. Other crates use `kv_types` and go through [`convert`].
//! * [`snapshot`] defines the backup file format.
//! * [`socket_url`] parses the URLs of Unix sockets.
//! * [`status`] maps rejections to gRPC statuses, and tells a client what a status implies about its request.

pub mod codec;
pub mod convert;
pub mod snapshot;
pub mod socket_url;
pub mod status;

/// The encoded `FileDescriptorSet` of [`pb`], for code that handles messages by reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// Starts the user agent of Metastore's own clients. They repeat a rejected write on another replica, which etcd's do not.
pub const USER_AGENT: &str = "metastore";

/// Generated messages, clients and servers.
#[allow(missing_docs, clippy::all, clippy::pedantic)]
pub mod pb {
    /// Keys, values, events.
    pub mod mvccpb {
        tonic::include_proto!("mvccpb");
    }
    /// Role permissions and user options.
    pub mod authpb {
        tonic::include_proto!("authpb");
    }
    /// The client protocol.
    pub mod etcdserverpb {
        tonic::include_proto!("etcdserverpb");
    }
    /// The lock service.
    pub mod v3lockpb {
        tonic::include_proto!("v3lockpb");
    }
    /// The election service.
    pub mod v3electionpb {
        tonic::include_proto!("v3electionpb");
    }
    /// The health service.
    pub mod health {
        tonic::include_proto!("grpc.health.v1");
    }
}
