//! Reads the values that are on disk for a request, on a blocking thread and within the request's deadline.

use std::sync::Arc;

use consensus::{BoxFuture, Workers, blocking};
use etcd_api::status::rejection_to_status;
use fair_queue::Flow;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use kv_types::limits::RequestLimits;
use kv_types::{Command, Op, Txn};
use server_runtime::overload::Work;
use state_machine::{Found, LoadError, Loaded, Lookup, MAX_LOAD_BYTES, Needs, Snapshot};
use tonic::Status;

use super::Context;
use crate::auth::caller::Caller;
use crate::rpc::deadline::Deadline;
use crate::rpc::response_budget::{BudgetPermit, LARGE_RESPONSE_BYTES};

/// Approximate size of the part of a large range that is in memory at a time.
const PART_BYTES: u64 = 512 << 10;

/// The keys of a range in parts, each with a flag that is true for the last.
pub(crate) type Parts = BoxStream<'static, Result<(Found, bool), Status>>;

/// Returns the status of a request whose values could not be loaded.
pub(crate) fn load_error(error: &LoadError) -> Status {
    if matches!(error, LoadError::TooLarge(_)) {
        return Status::resource_exhausted(format!("metastore: {error}: read the keys in smaller ranges"));
    }
    if *error == LoadError::Removed {
        return Status::unavailable(format!("metastore: {error}: repeat the request"));
    }
    // The cause names a file, which is of no use to a client.
    tracing::warn!(%error, "a request failed");
    Status::unavailable(
        "metastore: this replica failed to read a value from its disk: retry, or try another replica; \
         if none has the value, see metactl cluster status",
    )
}

/// Runs `work`, which reads values, off the runtime's threads.
pub(crate) async fn read_disk<T: Send + 'static>(
    workers: &dyn Workers,
    deadline: &Deadline,
    work: impl FnOnce() -> Result<T, LoadError> + Send + 'static,
) -> Result<T, Status> {
    let read = tokio::time::timeout(deadline.timeout, blocking(workers, work)).await;
    let read = read.map_err(|_| deadline.expired())?.map_err(|_| Status::internal("the read task failed"))?;
    read.map_err(|error| load_error(&error))
}

/// Runs a read-only transaction. Returns `None` if it needs a value that is on disk.
pub(crate) fn txn_in_memory(
    snapshot: &Snapshot,
    txn: &Txn,
    limits: &RequestLimits,
) -> Result<Option<(bool, Vec<Found>)>, Status> {
    let mut loaded = Loaded::default();
    if snapshot.needs(txn, &mut loaded).is_some() {
        return Ok(None);
    }
    let (succeeded, lookups) =
        snapshot.lookup_txn(txn, limits, &loaded).map_err(|error| rejection_to_status(&error))?;
    let found: Option<_> = lookups.into_iter().map(|lookup| lookup.in_memory().ok()).collect();
    Ok(found.map(|found| (succeeded, found)))
}

impl Context {
    /// Returns a check that the values which `command` depends on are readable, if they may have no other copy.
    ///
    /// A committed entry cannot be rejected, so one that depends on a lost value would stop the store.
    pub(crate) fn check_values(
        &self,
        command: &Command,
        deadline: Deadline,
    ) -> Option<BoxFuture<'_, Result<(), Status>>> {
        if !Needs::can_block(command) {
            return None;
        }
        let is_sole_voter = self.status.borrow().members.iter().filter(|member| member.voter).count() == 1;
        if !is_sole_voter && self.consensus.damage_report().unrepaired == 0 {
            return None;
        }
        let mut loaded = Loaded::default();
        let needs = self.core.read().needs_of(std::iter::once(command), &mut loaded)?;
        Some(Box::pin(
            async move { read_disk(&*self.workers, &deadline, move || needs.load(&mut loaded)).await },
        ))
    }

    /// Waits for a response's share of the response budget, if it is large. The state must not be locked.
    pub(crate) async fn reserve_response(
        &self,
        caller: &Caller,
        bytes: usize,
        deadline: &Deadline,
    ) -> Result<Option<BudgetPermit>, Status> {
        if bytes < LARGE_RESPONSE_BYTES {
            return Ok(None);
        }
        let name = self.caller_name(caller);
        let permit = Box::pin(self.response_budget.take(Flow::of(&name), bytes as u64, deadline)).await;
        permit.inspect_err(|_| self.overload.rejected(Work::Read, &name)).map(Some)
    }

    /// Loads all values of a range.
    pub(crate) async fn load(
        &self,
        caller: &Caller,
        lookup: Lookup,
        deadline: &Deadline,
    ) -> Result<Found, Status> {
        match lookup.in_memory() {
            Ok(found) => Ok(found),
            Err(lookup) => Ok(self.load_all(caller, vec![lookup], deadline).await?.remove(0)),
        }
    }

    /// Loads the values of several ranges, once they fit into the response budget.
    async fn load_all(
        &self,
        caller: &Caller,
        lookups: Vec<Lookup>,
        deadline: &Deadline,
    ) -> Result<Vec<Found>, Status> {
        let bytes = lookups.iter().map(Lookup::stored_bytes).sum();
        if bytes > MAX_LOAD_BYTES {
            return Err(load_error(&LoadError::TooLarge(bytes)));
        }
        let permit = self.reserve_response(caller, bytes as usize, deadline).await?;
        // The read continues after a timeout, so it holds the permit itself.
        let load = move || {
            let _permit = permit;
            lookups.into_iter().map(Lookup::load).collect()
        };
        read_disk(&*self.workers, deadline, load).await
    }

    /// Loads the values of a range as they are consumed.
    pub(crate) fn load_in_parts(&self, lookup: Lookup) -> Parts {
        let next = |(workers, lookup): (Arc<dyn Workers>, Option<Lookup>)| async move {
            let Some(mut lookup) = lookup else { return Ok(None) };
            let load = move || lookup.load_part(PART_BYTES).map(|part| (part, lookup));
            let (part, rest) = read_disk(&*workers, &Deadline::SERVER, load).await?;
            let is_last = rest.is_empty();
            Ok(Some(((part, is_last), (workers, (!is_last).then_some(rest)))))
        };
        stream::try_unfold((self.workers.clone(), Some(lookup)), next).boxed()
    }

    /// Runs a read-only transaction, and loads the values that it compares and returns.
    pub(crate) async fn txn_from_disk(
        &self,
        caller: &Caller,
        snapshot: Snapshot,
        txn: Txn,
        deadline: &Deadline,
    ) -> Result<(bool, Vec<Found>), Status> {
        let limits = self.limits;
        let evaluate = move || {
            let mut loaded = Loaded::default();
            snapshot.needs(&txn, &mut loaded).map_or(Ok(()), |needs| needs.load(&mut loaded))?;
            Ok(snapshot.lookup_txn(&txn, &limits, &loaded))
        };
        let evaluated = read_disk(&*self.workers, deadline, evaluate).await?;
        let (succeeded, lookups) = evaluated.map_err(|error| rejection_to_status(&error))?;
        Ok((succeeded, self.load_all(caller, lookups, deadline).await?))
    }
}

/// True if a transaction consists only of serializable ranges.
pub(crate) fn is_local(txn: &Txn) -> bool {
    let mut ops = txn.ops().peekable();
    ops.peek().is_some() && ops.all(|op| matches!(op, Op::Range(range) if range.serializable))
}
