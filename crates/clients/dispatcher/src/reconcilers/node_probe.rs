//! Finds out whether this dispatcher reaches any node, and reports it as a fault in its registration if it does not.
//!
//! A round asks the node that responded last. If that fails, it asks a few others at random, so its cost does not depend on
//! the size of the cluster. The store is written only when the fault begins or ends.

use futures_util::future::join_all;
use rand::seq::IteratorRandom as _;
use records::keys::NodeKey;
use records::nodes::{faults, live_nodes};
use records::record::Fault;
use records::{Scope, View};
use server_runtime::Readiness;
use tokio::time::{Instant, sleep};

use crate::state::AppState;
use crate::state::reach::cut_off;

/// How many nodes a round asks after a failure.
const SAMPLE: usize = 3;
const ROUNDS_PER_LEASE: u32 = 5;

/// Runs until the future is dropped.
pub(crate) async fn run(app: AppState, readiness: Readiness) {
    let interval = app.options.lease / ROUNDS_PER_LEASE;
    // A node that has died stays registered for a lease, and is no fault of this dispatcher.
    let report_after = app.options.lease + interval;
    let (mut reached, mut failing_since) = (None, None);
    loop {
        sleep(interval).await;
        let began = Instant::now();
        let error = probe(&app, &mut reached).await.err();
        failing_since = error.as_ref().and(failing_since.or(Some(began)));
        let has_lasted = failing_since.is_some_and(|since: Instant| since.elapsed() >= report_after);
        report(&app, error.filter(|_| has_lasted)).await;
        match cut_off(&latest(&app), &app.options.node_name) {
            Some(reason) => readiness.waiting("nodes", reason),
            None => readiness.ready("nodes"),
        }
    }
}

fn latest(app: &AppState) -> View {
    app.mirror.views().borrow().clone()
}

/// Succeeds if a node responds, or none is registered. `reached` is the node that responded last.
async fn probe(app: &AppState, reached: &mut Option<NodeKey>) -> Result<(), String> {
    let ask = async |address: &str| app.nodes.pass_get(address, "/livez").await.map(drop);
    let known = reached.as_ref().and_then(|key| latest(app).readable(key).ok()??.value.node_address);
    if let Some(address) = known
        && ask(&address).await.is_ok()
    {
        return Ok(());
    }
    let nodes = live_nodes(&latest(app)).unwrap_or_default().into_iter();
    let nodes = nodes.filter_map(|(id, node)| Some((NodeKey { node: id.node }, node.value.node_address?)));
    let sample = nodes.sample(&mut rand::rng(), SAMPLE);
    let results = join_all(sample.iter().map(|(_, address)| ask(address))).await;
    *reached = results.iter().position(Result::is_ok).map(|index| sample[index].0.clone());
    match results.first() {
        Some(Err(error)) if reached.is_none() => Err(error.to_string()),
        Some(_) | None => Ok(()),
    }
}

/// Sets or clears the fault, unless the registration already says so. The next round repeats a failed write.
async fn report(app: &AppState, error: Option<String>) {
    let Some(me) = app.session.borrow().as_ref().map(|session| session.me.clone()) else { return };
    let (key, fault) = (NodeKey::new(&me.node), Fault::NODES_UNREACHABLE);
    let record = latest(app).readable(&key).ok().flatten();
    if record.is_none_or(|record| record.fault(&fault).is_some() == error.is_some()) {
        return;
    }
    let text = error.as_ref().map(|error| {
        format!(
            "reaches no node ({error}): check its firewall, DNS and certificates, or the nodes' advertise.node if no \
             dispatcher reaches them"
        )
    });
    let scope = Scope::default().and_key(&key);
    match (app.commit_plan(&scope, |view| faults::report(view, &me, &fault, text.as_deref())).await, error) {
        (Ok(_), Some(error)) => tracing::error!(error, "this dispatcher reaches no node"),
        (Ok(_), None) => tracing::info!("this dispatcher reaches the nodes again"),
        (Err(error), _) => tracing::debug!(%error, "failed to record whether nodes are reachable; retrying"),
    }
}
