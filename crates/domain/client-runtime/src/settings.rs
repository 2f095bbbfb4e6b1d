//! Publishes a process's cluster-wide settings, and finds the values that decide what is deleted.
//!
//! The most cautious value applies, among this process and all that the cluster remembers ([`records::nodes::departed`]).
//! Registrations would not do: a process has none while it restarts, and an odd one would then delete at once.

use std::fmt;
use std::sync::Arc;

use kv_client::{Kv, KvError};
use parking_lot::Mutex;
use records::keys::NodeSeenKey;
use records::record::Settings;
use records::{Parsed, Scope, View};
use server_runtime::config::{Config, ConfigValue};
use tokio::sync::watch;

/// Returns the values of a config that belong in the registration.
pub fn published(config: &impl Config) -> Settings {
    let own = config.cluster_wide();
    Settings { values: own.values, caution: own.caution, extra: Default::default() }
}

/// Follows the most cautious values in the cluster. Clones share their state.
#[derive(Clone)]
pub struct CautiousSettings(Arc<Shared>);

struct Shared {
    own: Settings,
    views: Option<watch::Receiver<View>>,
    /// The remembered processes, and the result for them.
    last: Mutex<(Parsed<NodeSeenKey>, Settings)>,
}

impl CautiousSettings {
    /// Without the `views` of a watch cache, each call of [`Self::get`] reads the store.
    pub fn new(own: Settings, views: Option<watch::Receiver<View>>) -> Self {
        let last = Mutex::new((Parsed::default(), own.clone()));
        Self(Arc::new(Shared { own, views, last }))
    }

    /// Returns the value in effect for a key of which this process has the value `own`.
    pub async fn get<T: ConfigValue>(&self, kv: &dyn Kv, key: &str, own: T) -> Result<T, KvError> {
        debug_assert!(self.0.own.caution.contains_key(key), "{key} is not marked with a rule for deletions");
        // A cache that is not loaded yet would show no other process.
        let cached = self.0.views.as_ref().map(|views| views.borrow().clone());
        let view = match cached.filter(|view| view.revision() > 0) {
            Some(view) => view,
            None => View::load(kv, Scope::default().and_all::<NodeSeenKey>()).await?,
        };
        let (seen, in_effect) = &mut *self.0.last.lock();
        if !seen.update(&view).is_empty() {
            in_effect.clone_from(&self.0.own);
            seen.iter().for_each(|(_, process)| in_effect.raise_to(&process.settings));
        }
        let raised = in_effect.values.get(key).filter(|value| self.0.own.values.get(key) != Some(value));
        Ok(raised.and_then(|value| T::from_text(value)).unwrap_or(own))
    }
}

impl fmt::Debug for CautiousSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CautiousSettings").field("own", &self.0.own).finish_non_exhaustive()
    }
}
