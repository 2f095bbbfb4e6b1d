//! Keeps the public paths of earlier releases resolving. New code must not use them.

#![allow(deprecated, missing_docs)]

use std::sync::Arc;

use meta_client::{AllKeys, Kv};
use process_kit::{Readiness, Shutdown};
use records::UnitId;
use records::ownership::Actor;

use crate::body::SpooledFile;
use crate::node_api::{Deploy, NodeClient, NodeError, NodeResponse};
use crate::watch_cache::{CacheOptions, WatchCache};

impl NodeClient {
    #[deprecated(note = "use `put_file_as`")]
    pub async fn put_file(
        &self,
        address: &str,
        unit: &UnitId,
        deploy: &Deploy,
        file: &SpooledFile,
        path: &str,
    ) -> Result<NodeResponse, NodeError> {
        self.put_file_as(address, unit, deploy, file, path, &Actor::ANONYMOUS).await
    }
}

impl WatchCache {
    #[deprecated(note = "use `start_selected`")]
    pub fn start(kv: Arc<dyn Kv>, readiness: Readiness, shutdown: &Shutdown) -> Self {
        Self::start_with(kv, CacheOptions::default(), readiness, shutdown)
    }

    #[deprecated(note = "use `start_selected`")]
    pub fn start_with(
        kv: Arc<dyn Kv>,
        options: CacheOptions,
        readiness: Readiness,
        shutdown: &Shutdown,
    ) -> Self {
        Self::start_selected(kv, options, AllKeys, readiness, shutdown)
    }
}

#[cfg(test)]
mod tests {
    use meta_client::MemKv;
    use meta_types::{KeyRange, Op, Txn};

    use super::*;

    #[tokio::test]
    async fn a_cache_with_the_default_options_holds_finished_work_too() {
        assert_eq!(CacheOptions::default().watched, KeyRange::between("/icp/", "/run0"));
        let (kv, shutdown) = (MemKv::default(), Shutdown::new());
        let put = Txn { success: vec![Op::put("/run-token/t", "{}")], ..Txn::default() };
        let revision = kv.txn(put).await.unwrap().revision;
        let cache = WatchCache::start(Arc::new(kv), Readiness::new(), &shutdown);
        assert_eq!(cache.view_at(revision).await.unwrap().count("/run-token/"), Ok(1));
    }
}
