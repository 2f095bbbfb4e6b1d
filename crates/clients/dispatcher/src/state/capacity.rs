//! Bounds how many submissions, uploads and lists run at once, and shares that capacity fairly among callers.
//!
//! Each kind of request has its own pool, and other requests need no permit. So status requests, cancels and probes
//! respond while any pool is exhausted.

use std::fmt;
use std::future::pending;
use std::net::IpAddr;
use std::time::Duration;

use axum::extract::Request;
use fair_queue::{Flow, Gate, Permit, Wait};
use flink_api::RestError;
use kv_client::KvError;
use records::ownership::Actor;
use server_runtime::overload::{Overload, Work};
use server_runtime::serve::Peer;

use super::AppState;
use crate::error::{of_store, overloaded};

/// Each upload has a connection to a node or a file in the spool, and up to about 1 MiB of buffers.
const MAX_UPLOADS: usize = 256;
/// Lists use the CPU, so more of them at once would only delay the other requests.
const MAX_LISTS: usize = 16;
/// An eighth of so small a pool would let in only two other callers.
const SPARE_LISTS: usize = 8;
/// Callers with less than an equal share of a pool may exceed it by 1/N.
const SPARE_DIVISOR: usize = 8;
/// The wait of a submission, which leaves most of a client's timeout for storing the run.
const SUBMISSION_WAIT: Duration = Duration::from_secs(3);
/// The wait of an upload or a list. It outlasts an election, during which the requests that have permits stall.
const LONG_WAIT: Duration = Duration::from_secs(8);

/// Who shares one fair share: the user, or the source address without authentication.
#[derive(Debug, Clone, Hash)]
pub(crate) enum Caller {
    User(String),
    Address(IpAddr),
    /// A client of a Unix socket, or a call within the process.
    Local,
}

impl Caller {
    /// Returns the caller of a request that has passed access control.
    pub(crate) fn of(request: &Request) -> Self {
        let extensions = request.extensions();
        if let Some(name) = extensions.get::<Actor>().and_then(Actor::name) {
            return Self::User(name.to_owned());
        }
        let address = extensions.get::<Peer>().and_then(|peer| peer.address);
        address.map_or(Self::Local, |address| Self::Address(address.ip().to_canonical()))
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(name) => f.write_str(name),
            Self::Address(address) => address.fmt(f),
            Self::Local => f.write_str("local"),
        }
    }
}

/// The permits of one kind of request.
pub(crate) struct Pool {
    gate: Gate,
    wait: Wait,
    work: Work,
    /// The limit as a rejection states it, such as `16 lists`.
    limit: String,
}

impl Pool {
    /// `what` names the requests in a rejection.
    pub(crate) fn new(work: Work, permits: usize, what: &str, wait: Duration) -> Self {
        let (gate, wait) = (Gate::new(permits, permits.div_ceil(SPARE_DIVISOR)), Wait::at_most(wait));
        Self { gate, wait, work, limit: format!("{permits} {what}") }
    }
}

/// The pools of a process.
pub(crate) struct Capacity {
    submissions: Pool,
    uploads: Pool,
    pub lists: Pool,
    pub overload: Overload,
}

impl Capacity {
    pub(crate) fn new(max_submissions: u32, overload: Overload) -> Self {
        let submissions = "submissions (run.submit.concurrent)";
        Self {
            submissions: Pool::new(Work::Submission, max_submissions as usize, submissions, SUBMISSION_WAIT),
            uploads: Pool::new(Work::Submission, MAX_UPLOADS, "uploads", LONG_WAIT),
            lists: Pool {
                gate: Gate::new(MAX_LISTS, SPARE_LISTS),
                ..Pool::new(Work::List, MAX_LISTS, "lists", LONG_WAIT)
            },
            overload,
        }
    }
}

impl AppState {
    /// Waits for a permit of `run.submit.concurrent`. Hold it from before the body is read until the run is stored.
    pub(crate) async fn submission_permit(&self, caller: Caller) -> Result<Permit, RestError> {
        self.permit(&self.capacity.submissions, caller).await.inspect_err(|_| self.metrics.run("limited"))
    }

    /// Waits for a permit to pass files to a node or to Flink.
    pub(crate) async fn upload_permit(&self, caller: Caller) -> Result<Permit, RestError> {
        self.permit(&self.capacity.uploads, caller).await
    }

    /// Waits for a permit of `pool`.
    pub(crate) async fn permit(&self, pool: &Pool, caller: Caller) -> Result<Permit, RestError> {
        let permit = self.permit_unless(pool, &caller, Flow::of(&caller), pending()).await?;
        Ok(permit.expect("a pending future never completes"))
    }

    /// Waits for a permit of `pool`, or returns `None` once `served` completes.
    pub(crate) async fn permit_unless(
        &self,
        pool: &Pool,
        caller: &Caller,
        flow: Flow,
        served: impl Future<Output = ()>,
    ) -> Result<Option<Permit>, RestError> {
        let permit = tokio::select! {
            biased;
            permit = pool.gate.acquire_unless(flow, pool.wait, served) => permit,
            // A rejection must tell overload from an outage. The routes for an outage read no store.
            never = self.contact.probe_while_waiting(&self.kv), if self.online.is_none() => match never {},
        };
        permit.map_err(|_| self.reject(pool.work, caller, &format!("already serving {}", pool.limit)))
    }

    /// Counts a request that has waited too long, and returns its error.
    pub(crate) fn reject(&self, work: Work, caller: &dyn fmt::Display, cause: &str) -> RestError {
        // During an outage the requests ahead wait for the store, and less load would not help.
        if self.online.is_none() && self.contact.is_outage_confirmed() {
            return of_store(&KvError::NotSent("earlier requests are still waiting for it".to_owned()));
        }
        self.capacity.overload.rejected(work, caller);
        overloaded(cause)
    }
}
