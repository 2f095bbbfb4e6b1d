//! Collects the samples of deployments' jobs from the nodes. Every dispatcher does, so that each can export them.

use std::collections::HashMap;
use std::time::Duration;

use client_runtime::node_api::JobSamples;
use client_runtime::now_ms;
use records::Parsed;
use records::keys::NodeKey;
use records::record::NodeRef;
use tokio::time::{sleep, timeout};

use crate::services::fan_out::call_all;
use crate::state::AppState;

const COLLECT_EVERY: Duration = Duration::from_secs(2);
/// A node that hangs delays the next round by this much.
const NODE_TIMEOUT: Duration = Duration::from_secs(4);

/// Runs until it is dropped.
pub(crate) async fn run(app: AppState) {
    // The number of the last sample that was collected from each node.
    let (mut nodes, mut collected) = (Parsed::<NodeKey>::default(), HashMap::new());
    loop {
        sleep(COLLECT_EVERY).await;
        let view = app.mirror.views().borrow().clone();
        if !app.named.at(&view).deployments.expects_samples() {
            continue;
        }
        nodes.update(&view);
        let requests = nodes.iter().filter(|(_, node)| node.runs_jobs()).filter_map(|(key, node)| {
            let (app, address) = (&app, node.node_address.as_deref()?);
            let process = NodeRef::new(key.node.clone(), node.create_revision);
            let after = collected.get(&process).copied().unwrap_or(0);
            Some(async move { (process, collect(app, address, after).await.unwrap_or(after)) })
        });
        collected = HashMap::from_iter(call_all(requests).await);
    }
}

/// Returns the number of the node's last sample.
async fn collect(app: &AppState, address: &str, after: u64) -> Option<u64> {
    let response =
        timeout(NODE_TIMEOUT, app.nodes.get_json(address, &format!("/samples?after={after}"))).await.ok()?;
    let response = response.inspect_err(|error| tracing::debug!(%error, "failed to collect samples")).ok()?;
    let JobSamples { last, samples } = serde_json::from_value(response).ok()?;
    let (view, now_ms) = (app.mirror.views().borrow().clone(), now_ms());
    let mut series = app.named.at(&view);
    for mut found in samples {
        found.sample.totals.at = now_ms.saturating_sub(found.age_ms);
        series.deployments.add(&found.job, found.sample);
    }
    Some(last)
}
