//! Configures the watch cache for a server node.

use std::sync::Arc;

use cluster_member::watch_cache::{CacheOptions, WatchCache};
use meta_client::Kv;
use meta_types::KeyRange;
use process_kit::{Readiness, Shutdown};
use records::Scope;
use records::keys::{CopyKey, PinKey, UnitKey};
use retry_policy::Policy;

use crate::config::limits::COALESCE;

/// Caches jobs, nodes and packages. Manifests are large, so they are read on demand instead.
pub(crate) fn start(kv: Arc<dyn Kv>, readiness: Readiness, shutdown: &Shutdown) -> WatchCache {
    let kept = Scope::jobs().and_all::<UnitKey>().and_all::<CopyKey>().and_all::<PinKey>();
    let mut options = CacheOptions::default();
    options.kept = kept.ranges().to_vec();
    options.watched = KeyRange::between("/icp/", "/node0");
    options.coalesce = COALESCE;
    // Coordinators wait for the view to reach a revision, which may not change any cached record.
    options.notify_on_progress = true;
    options.retry = Policy::UNAVAILABLE;
    options.back_off_after_end = true;
    WatchCache::start_with(kv, options, readiness, shutdown)
}
