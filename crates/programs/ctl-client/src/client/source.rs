//! Reads records at one revision, from a replica or through a dispatcher.

use std::{collections::BTreeSet, sync::Mutex, time::Instant};

use etcd_api::convert::{txn_reply_from_wire, txn_to_wire};
use kv_client::{Revisioned, Snapshot};
use kv_types::{Op, OpReply, RangeRequest, Revision, Txn, TxnReply};
use records::{
    JobId, Reader, Scope, View,
    jobs::JobIdPrefix,
    keys::FrozenKey,
    listing::{self, Page, Query},
    live::{self, WorkCounts},
};

use super::{Client, Dispatchers, RawStore};
use crate::{address::without_scheme, exit::Failure, show, store::Store};

/// Where records are read. Every read is linearizable, and has one revision.
pub(super) struct Source<'a> {
    pub(super) client: Client<'a>,
    pub(super) via: Via,
}

pub(super) enum Via {
    Replica(Store),
    Rest(Dispatchers),
}

impl Source<'_> {
    async fn view(&self, scope: &Scope) -> Result<View, Failure> {
        match &self.via {
            Via::Replica(store) => load_from(store, scope.clone()).await,
            Via::Rest(rest) => rest.read(scope, self.client.timeout()).await,
        }
    }

    async fn live(&self, extra: &Scope) -> Result<View, Failure> {
        match &self.via {
            Via::Replica(store) => live::load(store, extra.clone()).await,
            Via::Rest(rest) => rest.read_live(extra, self.client.timeout()).await,
        }
    }

    pub(crate) async fn page(&self, query: &Query) -> Result<Page, Failure> {
        match &self.via {
            Via::Replica(store) => listing::page(store, query).await,
            Via::Rest(rest) => rest.read_page(query, self.client.timeout()).await,
        }
    }

    pub(crate) async fn job_ids(&self, prefix: &JobIdPrefix) -> Result<Vec<JobId>, Failure> {
        let failed = |error| Failure::unavailable(format!("failed to look up the prefix {prefix}: {error}"));
        match &self.via {
            Via::Replica(_) => prefix.find(&self.client.kv()?).await.map_err(failed),
            Via::Rest(rest) => rest.job_ids(prefix, self.client.timeout()).await,
        }
    }
}

impl<'a> Client<'a> {
    /// Reads the records of a scope.
    pub async fn load(self, scope: Scope) -> Result<View, Failure> {
        self.read(async |source| source.view(&scope).await).await
    }

    /// Like [`Self::load`], and names the unreadable records on stderr.
    pub(super) async fn load_to_list(self, scope: Scope) -> Result<View, Failure> {
        self.load(scope).await.inspect(warn_unreadable)
    }

    /// Reads live work, the nodes and the records of `extra`. The view does not have finished runs and jobs.
    pub async fn load_live(self, extra: Scope) -> Result<View, Failure> {
        self.read(async |source| source.live(&extra).await).await
    }

    /// Counts the runs and the jobs. Through a dispatcher, that needs the role admin.
    pub async fn count_work(self) -> Result<WorkCounts, Failure> {
        let count = async |source: &Source<'_>| match &source.via {
            Via::Replica(store) => live::count_work(store).await,
            Via::Rest(rest) => {
                live::count_work(&RawStore::Rest { dispatchers: rest.clone(), timeout: self.timeout() }).await
            }
        };
        self.read(count).await
    }

    /// Returns what to do about a frozen cluster, which explains why no node is registered. `None` if it is not frozen, or
    /// if that cannot be read.
    pub async fn freeze_advice(self) -> Option<String> {
        let view = self.load(Scope::default().and_all::<FrozenKey>()).await.ok()?;
        records::frozen::reject_if_frozen(&view).err().map(|frozen| frozen.text)
    }

    /// Calls `read` with the dispatchers or with the first replica that responds, as the context selects. That replica
    /// also gets the next call, over the same connection.
    pub(super) async fn read<T>(
        self,
        read: impl AsyncFn(&Source<'a>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let (client, globals) = (self, self.globals);
        let mut of_dispatchers = None;
        if globals.reads_through_dispatchers {
            match read(&Source { client, via: Via::Rest(Dispatchers::configured(globals)?) }).await {
                // An administrator can still read while no dispatcher runs.
                Err(failure) if failure.is_server_specific() && globals.is_one_cluster => {
                    of_dispatchers = Some(failure)
                }
                found => return found,
            }
        }
        let mut endpoints: Vec<&String> = globals.endpoints.iter().collect();
        let mut last: Option<Failure> = None;
        if let Some(store) = Store::kept(globals) {
            let started = Instant::now();
            let failure = match read(&Source { client, via: Via::Replica(store.clone()) }).await {
                // The connection may have broken, or its login expired.
                Err(failure) if failure.is_server_specific() || globals.user.is_some() => failure,
                found => return found.map_err(|failure| of_dispatchers.unwrap_or(failure)),
            };
            globals.pool.replica.clear();
            let is_kept = |endpoint: &&String| without_scheme(endpoint) == without_scheme(&store.endpoint);
            endpoints.sort_by_key(is_kept);
            // A replica that hangs must not cost a second timeout.
            if started.elapsed() >= client.timeout() {
                endpoints.retain(|endpoint| !is_kept(endpoint));
                last = Some(failure);
            }
        }
        for endpoint in endpoints {
            let found = match Store::connect_to(endpoint, globals).await {
                Ok(store) => {
                    let found = read(&Source { client, via: Via::Replica(store.clone()) }).await;
                    found.inspect(|_| store.keep(globals))
                }
                Err(failure) => Err(failure),
            };
            match found {
                // A wait continues through an outage, also if one replica has a bad certificate.
                Err(failure) if failure.is_server_specific() => {
                    last = last.filter(|_| failure.is_tls()).or(Some(failure))
                }
                found => return found.map_err(|failure| of_dispatchers.unwrap_or(failure)),
            }
        }
        Err(of_dispatchers.or(last).unwrap_or_else(|| Failure::usage("--endpoints is empty")))
    }
}

/// Names each unreadable record of the view on stderr, so that a list does not omit it silently. A list that is
/// watched names it only once.
pub(crate) fn warn_unreadable(view: &View) {
    static NAMED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    for record in records::invariants::unreadable(view) {
        if NAMED.lock().is_ok_and(|mut named| !named.insert(record.key.clone())) {
            continue;
        }
        eprintln!("{}", unreadable_warning(&record));
    }
}

/// Formats the warning about one unreadable record.
pub(crate) fn unreadable_warning(record: &records::Violation) -> String {
    format!("warning: cannot read {}: {}", show::plain(&record.key), show::plain(&record.text))
}

/// Reads a scope from one replica.
pub async fn load_from(store: &impl Reader<Error = Failure>, scope: Scope) -> Result<View, Failure> {
    load_at(store, scope, 0).await
}

/// Reads a scope from one replica as it was at `revision`; 0 means the newest.
pub async fn load_at(
    store: &impl Reader<Error = Failure>,
    scope: Scope,
    revision: Revision,
) -> Result<View, Failure> {
    let read = |range: &kv_types::KeyRange| {
        Op::Range(RangeRequest { range: range.clone(), revision, ..RangeRequest::default() })
    };
    let txn = Txn { success: scope.ranges().iter().map(read).collect(), ..Txn::default() };
    let reply = store.read_txn(txn).await?;
    let kvs = reply.value.replies.into_iter().flat_map(|reply| match reply {
        OpReply::Range(range) => range.kvs,
        OpReply::Put(_) | OpReply::DeleteRange(_) | OpReply::Txn(_) => Vec::new(),
    });
    let revision = if revision > 0 { revision } else { reply.revision };
    Ok(Snapshot::new(revision, scope.ranges().to_vec(), kvs).into())
}

impl Reader for Store {
    type Error = Failure;

    async fn read_txn(&self, txn: Txn) -> Result<Revisioned<TxnReply>, Failure> {
        let reply = self.call("", self.kv().txn(txn_to_wire(txn))).await?;
        let revision = reply.header.as_ref().map_or(0, |header| header.revision);
        let value = txn_reply_from_wire(reply).map_err(|error| Failure::failed(error.to_string()))?;
        Ok(Revisioned { revision, value })
    }
}
