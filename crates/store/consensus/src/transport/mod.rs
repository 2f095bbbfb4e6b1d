//! Implements the peer protocol's framing, messages and client connections.
//!
//! Each connection has one purpose, so that a checkpoint never delays an append and an append never delays a
//! heartbeat. It opens with a hello that names the cluster, the sender and the intended member. The receiver
//! rejects a mismatch with a readable reason and closes the connection.

pub(crate) mod beacon;
pub(crate) mod certificate;
pub(crate) mod frame;
pub(crate) mod idle;
pub(crate) mod link;
pub(crate) mod message;
pub(crate) mod meter;
pub(crate) mod peer_error;
pub(crate) mod peers;
pub(crate) mod wire;
