//! Reads records at one revision, from a replica or through a dispatcher.

use std::{collections::BTreeSet, sync::Mutex};

use meta_api::convert::{txn_reply_from_wire, txn_to_wire};
use meta_client::{Revisioned, Snapshot};
use meta_types::{Op, OpReply, RangeRequest, Revision, Txn, TxnReply};
use records::{
    Reader, Scope, View,
    keys::{JobKey, RunKey},
    live,
    record::Phase,
};

use crate::{cli::Globals, exit::Failure, rest::Dispatchers, show, store::Store};

/// Names each unreadable record of the view on stderr, so that a list does not omit it silently. A list that is
/// watched names it only once.
pub fn warn_unreadable(view: &View) {
    static NAMED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    for record in records::invariants::unreadable(view) {
        if NAMED.lock().is_ok_and(|mut named| !named.insert(record.key.clone())) {
            continue;
        }
        eprintln!("{}", unreadable_warning(&record));
    }
}

/// Formats the warning about one unreadable record.
pub fn unreadable_warning(record: &records::Violation) -> String {
    format!("warning: cannot read {}: {}", show::plain(&record.key), show::plain(&record.text))
}

/// Reads a scope, linearizably and at one revision.
pub async fn load(globals: &Globals, scope: Scope) -> Result<View, Failure> {
    let scope = &scope;
    read(
        globals,
        |dispatchers| async move { dispatchers.read(scope, globals.command_timeout).await },
        |store| async move { load_from(&store, scope.clone()).await },
    )
    .await
}

/// Live work, and the number of runs and jobs.
pub struct Live {
    /// The view of [`live::load`]. It does not have finished runs and jobs.
    pub view: View,
    pub runs: u64,
    pub runs_in_progress: u64,
    pub jobs: u64,
    pub jobs_alive: u64,
}

/// Reads live work, the nodes and the records of `extra`, linearizably and at one revision.
pub async fn load_live(globals: &Globals, extra: Scope) -> Result<Live, Failure> {
    let extra = &extra;
    let (view, totals) = read(
        globals,
        |dispatchers| async move { dispatchers.read_live(extra, globals.command_timeout).await },
        |store| async move { Ok((live::load(&store, extra.clone()).await?, live::totals(&store).await?)) },
    )
    .await?;
    let runs = view.all::<RunKey>()?.iter().filter(|(_, run)| run.phase != Phase::Completed).count();
    let jobs = view.all::<JobKey>()?.iter().filter(|(_, job)| !job.state.is_terminal()).count();
    Ok(Live {
        view,
        runs: totals.runs,
        runs_in_progress: runs as u64,
        jobs: totals.jobs,
        jobs_alive: jobs as u64,
    })
}

/// Reads the nodes, their drain requests and the jobs that they own.
pub async fn load_nodes(globals: &Globals) -> Result<View, Failure> {
    Ok(load_live(globals, Scope::default()).await?.view)
}

/// Returns what to do about a frozen cluster, which explains why no node is registered. `None` if it is not frozen, or
/// if that cannot be read.
pub async fn freeze_advice(globals: &Globals) -> Option<String> {
    let view = load(globals, Scope::default().and_all::<records::keys::FrozenKey>()).await.ok()?;
    records::frozen::refuse_if_frozen(&view).err().map(|frozen| frozen.text)
}

/// Reads through the dispatchers or from the first replica that responds, as the context selects.
pub async fn read<T, D, S>(
    globals: &Globals,
    through: impl FnOnce(Dispatchers) -> D,
    direct: impl Fn(Store) -> S,
) -> Result<T, Failure>
where
    D: Future<Output = Result<T, Failure>>,
    S: Future<Output = Result<T, Failure>>,
{
    if !globals.reads_through_dispatchers {
        return read_store(globals, direct).await;
    }
    match through(Dispatchers::configured(globals)?).await {
        // An administrator can still read while no dispatcher runs, or while they are of an earlier release.
        Err(failure) if failure.is_server_specific() && globals.is_one_cluster => {
            read_store(globals, direct).await.map_err(|_| failure)
        }
        read => read,
    }
}

async fn read_store<T, S: Future<Output = Result<T, Failure>>>(
    globals: &Globals,
    direct: impl Fn(Store) -> S,
) -> Result<T, Failure> {
    let mut last: Option<Failure> = None;
    for endpoint in &globals.endpoints {
        let read = async { direct(Store::connect_to(endpoint, globals).await?).await };
        match read.await {
            Err(failure) if failure.is_server_specific() => {
                // A wait continues through an outage, also if one replica has a bad certificate.
                last = last.filter(|_| failure.is_tls()).or(Some(failure));
            }
            other => return other,
        }
    }
    Err(last.unwrap_or_else(|| Failure::usage("--endpoints is empty")))
}

/// Reads a scope from one replica.
pub async fn load_from(store: &Store, scope: Scope) -> Result<View, Failure> {
    load_at(store, scope, 0).await
}

/// Reads a scope from one replica as it was at `revision`; 0 means the newest.
pub async fn load_at(store: &Store, scope: Scope, revision: Revision) -> Result<View, Failure> {
    let read = |range: &meta_types::KeyRange| {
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
        let reply =
            self.kv().txn(txn_to_wire(txn)).await.map_err(|status| self.failure(&status, ""))?.into_inner();
        let revision = reply.header.as_ref().map_or(0, |header| header.revision);
        let value = txn_reply_from_wire(reply).map_err(|error| Failure::failed(error.to_string()))?;
        Ok(Revisioned { revision, value })
    }
}
