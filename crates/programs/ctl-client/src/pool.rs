//! Keeps the connections of a command between its requests, so that a command that waits or polls connects only once.

use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::AtomicUsize},
    time::{Duration, Instant},
};

use kv_client::{EtcdKv, etcd::Line};
use records::record::Node;

/// The endpoints, and the timeout of a call.
pub(crate) type StoreSettings = (Vec<String>, Duration);

/// The connections that were used last. Commands derive settings from each other, so each connection is kept with the
/// settings that it depends on.
#[derive(Debug, Default)]
pub struct Pool {
    /// The replica that has served the last read, and its address.
    pub(crate) replica: Slot<StoreSettings, (String, Line)>,
    /// The client for watches and writes, which fails over by itself.
    pub(crate) kv: Slot<StoreSettings, EtcdKv>,
    /// The registered dispatchers and when they were read, by the addresses that they were read from.
    pub(crate) registered: Slot<Vec<String>, (Instant, Vec<Node>)>,
    /// The connections to dispatchers, by their URLs and whether requests have a token.
    pub(crate) rest: Slot<(Vec<String>, bool), Connections>,
    /// Set for the URL of a dispatcher that has failed a list which the store can also serve.
    pub(crate) failed_list: Slot<Vec<String>, ()>,
}

/// What all requests to one list of dispatchers share.
#[derive(Clone)]
pub(crate) struct Connections {
    pub(crate) http: reqwest::Client,
    /// The index of the URL that responded last.
    pub(crate) first: Arc<AtomicUsize>,
}

/// Holds at most one value, with the settings that it was made for.
pub(crate) struct Slot<K, V>(Mutex<Option<(K, V)>>);

impl<K: PartialEq, V: Clone> Slot<K, V> {
    /// Returns the value, unless it was made for other settings.
    pub(crate) fn get(&self, settings: &K) -> Option<V> {
        self.lock().as_ref().filter(|(kept_for, _)| kept_for == settings).map(|(_, value)| value.clone())
    }

    pub(crate) fn set(&self, settings: K, value: V) {
        *self.lock() = Some((settings, value));
    }

    pub(crate) fn clear(&self) {
        *self.lock() = None;
    }

    /// Like [`Self::get`], and creates and keeps the value if there is none.
    pub(crate) fn get_or_create<E>(
        &self,
        settings: K,
        create: impl FnOnce() -> Result<V, E>,
    ) -> Result<V, E> {
        match self.get(&settings) {
            Some(value) => Ok(value),
            None => create().inspect(|value| self.set(settings, value.clone())),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<(K, V)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<K, V> Default for Slot<K, V> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<K, V> fmt::Debug for Slot<K, V> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Slot").finish_non_exhaustive()
    }
}
