//! Implements etcd's Lock and Election services on a shared wait queue.

pub(super) mod election;
pub(super) mod lock;
pub(super) mod wait_queue;
