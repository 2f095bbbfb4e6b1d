//! Reads records at one revision, from a replica or through a dispatcher.

use meta_api::convert::{txn_reply_from_wire, txn_to_wire};
use meta_client::Snapshot;
use meta_types::{Op, OpReply, RangeRequest, Txn};
use records::{Scope, View};

use crate::{cli::Globals, exit::Failure, rest::Dispatchers, show, store::Store};

/// Names each unreadable record of the view on stderr, so that a list does not omit it silently.
pub fn warn_unreadable(view: &View) {
    for record in records::invariants::unreadable(view) {
        eprintln!("warning: cannot read {}: {}", show::plain(&record.key), show::plain(&record.text));
    }
}

/// Reads a scope, linearizably and at one revision.
pub async fn load(globals: &Globals, scope: Scope) -> Result<View, Failure> {
    if !globals.reads_through_dispatchers {
        return load_from_store(globals, &scope).await;
    }
    match Dispatchers::configured(globals)?.read(&scope, globals.command_timeout).await {
        // An administrator can still read while no dispatcher runs, or while they are of an earlier release.
        Err(failure) if failure.is_server_specific() && globals.is_one_cluster => {
            load_from_store(globals, &scope).await.map_err(|_| failure)
        }
        read => read,
    }
}

async fn load_from_store(globals: &Globals, scope: &Scope) -> Result<View, Failure> {
    let mut last: Option<Failure> = None;
    for endpoint in &globals.endpoints {
        let read = async {
            let store = Store::connect_to(endpoint, globals).await?;
            load_from(&store, scope.clone()).await
        };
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
    let read = |range: &meta_types::KeyRange| {
        Op::Range(RangeRequest { range: range.clone(), ..RangeRequest::default() })
    };
    let txn = Txn { success: scope.ranges().iter().map(read).collect(), ..Txn::default() };
    let reply =
        store.kv().txn(txn_to_wire(txn)).await.map_err(|status| store.failure(&status, ""))?.into_inner();
    let revision = reply.header.as_ref().map_or(0, |header| header.revision);
    let reply = txn_reply_from_wire(reply).map_err(|error| Failure::failed(error.to_string()))?;
    let kvs = reply.replies.into_iter().flat_map(|reply| match reply {
        OpReply::Range(range) => range.kvs,
        OpReply::Put(_) | OpReply::DeleteRange(_) | OpReply::Txn(_) => Vec::new(),
    });
    Ok(Snapshot::new(revision, scope.ranges().to_vec(), kvs).into())
}
