//! Follows which dispatchers are the witnesses of this node's jobs, and calls them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client_runtime::now_ms;
use client_runtime::reconciler::Round;
use futures_util::future::join_all;
use kv_types::LeaseId;
use package_files::transport::{Transport, describe};
use parking_lot::Mutex;
use records::health::WITNESS_PROBE;
use records::record::Witness;
use rest_types::{PromiseRequest, Promised};
use server_runtime::Rounds;
use tls_kit::Tls;
use tokio::sync::watch;

/// A dispatcher waits 2 seconds for this node.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long the result of a probe is reused, in milliseconds.
const REUSE_MS: u64 = 2000;
/// How long a replica's report that this node's certificate is revoked counts. The node keeps trying every replica.
const REVOCATION_WINDOW: Duration = Duration::from_secs(30);

/// The current witnesses, and a client for any.
pub(crate) struct Witnesses {
    pub current: watch::Sender<Vec<Witness>>,
    /// Why the last request for promises has failed, while the node needs them.
    pub problem: Mutex<Option<String>>,
    node_name: String,
    node_address: String,
    http: reqwest::Client,
    tls: Option<Tls>,
}

/// What each witness has promised, or why it has not responded.
pub(crate) struct Responses(BTreeMap<Witness, Result<Vec<LeaseId>, String>>);

impl Responses {
    pub(crate) fn has_promised(&self, witness: &Witness, lease: LeaseId) -> bool {
        matches!(self.0.get(witness), Some(Ok(leases)) if leases.contains(&lease))
    }

    /// Describes the first witness that has not promised for all of `leases`.
    pub(crate) fn problem(&self, leases: &BTreeSet<LeaseId>) -> Option<String> {
        self.0.iter().find_map(|(Witness { url, .. }, response)| match response {
            Ok(promised) if leases.iter().all(|lease| promised.contains(lease)) => None,
            Ok(_) => Some(format!("the dispatcher at {url} has seen the lease expire")),
            Err(error) => Some(format!("failed to get a promise from the dispatcher at {url}: {error}")),
        })
    }
}

impl Witnesses {
    pub(crate) fn new(
        transport: &Transport,
        tls: Option<Tls>,
        name: &str,
        address: &str,
    ) -> Result<Self, reqwest::Error> {
        Ok(Self {
            current: watch::Sender::default(),
            problem: Mutex::default(),
            node_name: name.to_owned(),
            node_address: address.to_owned(),
            http: transport.client().build()?,
            tls,
        })
    }

    /// Asks all of `witnesses` at once to promise for `leases`.
    pub(crate) async fn ask(
        &self,
        witnesses: &BTreeSet<Witness>,
        leases: &BTreeSet<LeaseId>,
        timeout: Duration,
    ) -> Responses {
        let request = PromiseRequest {
            leases: leases.iter().copied().collect(),
            node: Some(self.node_name.clone()),
            address: Some(self.node_address.clone()),
        };
        let calls = witnesses.iter().map(async |it| (it.clone(), self.call(it, &request, timeout).await));
        Responses(join_all(calls).await.into_iter().collect())
    }

    async fn call(
        &self,
        witness: &Witness,
        request: &PromiseRequest,
        timeout: Duration,
    ) -> Result<Vec<LeaseId>, String> {
        // A recovery has replaced this host. Dispatchers that it has replaced too would still promise, although the
        // recovered cluster runs the same jobs.
        if !request.leases.is_empty()
            && self.tls.as_ref().is_some_and(|tls| tls.is_reported_revoked(REVOCATION_WINDOW))
        {
            return Err(
                "not requested, because a replica reports that this node's certificate is revoked".into()
            );
        }
        let body = serde_json::to_vec(request).map_err(|error| error.to_string())?;
        let sent = self.http.post(format!("{}/promises", witness.url)).body(body).timeout(timeout).send();
        let response = sent.await.map_err(|error| describe(&error))?;
        if !response.status().is_success() {
            return Err(format!("HTTP {}", response.status()));
        }
        let bytes = response.bytes().await.map_err(|error| describe(&error))?;
        let promised: Promised = serde_json::from_slice(&bytes).map_err(|error| error.to_string())?;
        if promised.witness != witness.id {
            return Err(
                "another dispatcher has responded; give each its own advertise.rest and work-dir".into()
            );
        }
        Ok(promised.leases)
    }

    /// Checks that the witnesses respond, which otherwise shows only during an outage of the store.
    pub(crate) async fn probe(&self, rounds: &Rounds) {
        let witnesses: BTreeSet<_> = self.current.borrow().iter().cloned().collect();
        let last_run =
            rounds.all().into_iter().find(|row| row.name == WITNESS_PROBE).and_then(|row| row.last_run);
        if last_run.map_or(witnesses.is_empty(), |at| now_ms().abs_diff(at) < REUSE_MS) {
            return;
        }
        let (round, none) = (Round::begin(), BTreeSet::new());
        let problem = self.ask(&witnesses, &none, PROBE_TIMEOUT).await.problem(&none);
        round.finish(&rounds.of(WITNESS_PROBE), problem.as_deref());
    }
}
