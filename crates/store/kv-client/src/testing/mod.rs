//! Provides test support: a conformance suite for every [`crate::Kv`], a store with fault injection, and a gRPC server
//! for [`crate::MemKv`].

pub mod faulty;
#[cfg(feature = "testing")]
pub mod memo;
pub mod server;
pub mod suite;
