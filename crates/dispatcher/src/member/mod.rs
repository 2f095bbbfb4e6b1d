//! Provides what every cluster member needs: a session, a watch cache, a node API client and request body readers.

pub(crate) mod clock;
pub(crate) mod node_client;
pub(crate) mod receive;
pub(crate) mod session;
pub(crate) mod watch_cache;
