//! Lists and prunes the state directory through a node, in the steps that [`records::pruning`] describes.

use std::collections::BTreeSet;

use client_runtime::node_api::{NodeError, StateDeletion, StateFailures, StateListing};
use flink_api::RestError;
use http::StatusCode;
use records::pruning::{self, Place, Selection, StateRow, StateStatus, decide, uncovered};
use records::record::Capability;
use records::{Rejection, View, live};
use rest_types::StateReport;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::ApiError;
use crate::state::reader::StoreReader;
use crate::state::{AppState, Freshness};

/// A listing, with the records from before and after it.
pub(crate) struct Inventory<'a> {
    app: &'a AppState,
    node: Node,
    listing: StateListing,
    views: Vec<View>,
    selection: Selection,
}

/// A node that reaches the state directory.
struct Node {
    name: String,
    address: String,
}

impl<'a> Inventory<'a> {
    pub(crate) async fn take(app: &'a AppState, mut selection: Selection) -> Result<Self, ApiError> {
        // A write during the listing is then never older than the selection's limit.
        let now = app.clock.refresh().await?;
        (selection.now_ms, selection.steady_ms) = (now.date_ms, now.steady_ms);
        let before = read_records(app).await?;
        let (node, listing) = list(app).await?;
        Ok(Self { app, node, listing, views: vec![before, read_records(app).await?], selection })
    }

    pub(crate) fn report(&self) -> Result<StateReport, ApiError> {
        let visible = self.app.restrict(self.views[1].clone());
        let mut report = StateReport {
            directory: self.listing.directory.clone(),
            node: self.node.name.clone(),
            entries: self.rows()?,
            warnings: uncovered(&visible, &self.selection)?,
        };
        if self.app.audience.is_limited() {
            // The state of a deleted deployment or an ended job may be a private team's.
            report
                .entries
                .retain(|row| Place::of(&row.path).is_some_and(|place| place.has_owner_in(&visible)));
        }
        Ok(report)
    }

    /// Deletes the unused entries, and reports each as deleted or failed.
    pub(crate) async fn prune(mut self) -> Result<StateReport, ApiError> {
        let mut chosen = unused(&self.rows()?);
        if chosen.is_empty() {
            return self.report();
        }
        let mut failures = self.delete(&chosen, true).await?;
        chosen.retain(|path| !failures.contains_key(path));
        self.views.push(read_records(self.app).await?);
        self.selection.only = Some(chosen.clone());
        let mut report = self.report()?;
        failures.extend(self.delete(&unused(&report.entries), false).await?);
        for row in &mut report.entries {
            if let Some(error) = failures.remove(&row.path) {
                (row.status, row.reason) = (StateStatus::Failed, error);
            } else if row.status == StateStatus::Unused {
                row.status = StateStatus::Deleted;
            } else if chosen.contains(&row.path) {
                row.checkpoint = None;
                row.reason += "; its _metadata was already deleted, so no further job can start from it";
            }
        }
        Ok(report)
    }

    fn rows(&self) -> Result<Vec<StateRow>, Rejection> {
        decide(&self.views, &self.listing.entries, &self.selection)
    }

    async fn delete(&self, paths: &BTreeSet<String>, only_metadata: bool) -> Result<StateFailures, ApiError> {
        let (directory, paths) = (self.listing.directory.clone(), paths.iter().cloned().collect());
        let request = StateDeletion { directory, paths, only_metadata };
        self.node.call(self.app, "delete", &request).await.map_err(RestError::from)?
    }
}

fn unused(rows: &[StateRow]) -> BTreeSet<String> {
    rows.iter().filter(|row| row.status == StateStatus::Unused).map(|row| row.path.clone()).collect()
}

async fn read_records(app: &AppState) -> Result<View, ApiError> {
    live::load(&StoreReader::new(app, Freshness::Linearizable), pruning::scope()).await
}

/// Asks the first node that can be reached.
async fn list(app: &AppState) -> Result<(Node, StateListing), ApiError> {
    let nodes = app.live_nodes().await?;
    let cause = if nodes.is_empty() {
        "no node is alive; start one"
    } else {
        "that needs a node with engine.flink.state-dir"
    };
    let mut failure =
        ApiError::from(Rejection::wrong_state(format!("no live node can list the state directory: {cause}")));
    for (name, record) in nodes {
        let is_able = record.capabilities.contains(Capability::FLINK_APPLICATIONS);
        let Some(address) = record.node_address.clone().filter(|_| is_able) else { continue };
        let node = Node { name, address };
        match node.call(app, "list", &()).await {
            Ok(listing) => return Ok((node, listing?)),
            Err(error @ NodeError::NotReached { .. }) => failure = RestError::from(error).into(),
            Err(error) => return Err(RestError::from(error).into()),
        }
    }
    Err(failure)
}

impl Node {
    /// The outer error means that there was no response.
    async fn call<T: DeserializeOwned>(
        &self,
        app: &AppState,
        action: &str,
        body: &impl Serialize,
    ) -> Result<Result<T, ApiError>, NodeError> {
        let body = serde_json::json!(body).to_string().into();
        let response = app.nodes.post_json(&self.address, &format!("/state/{action}"), body).await?;
        let parsed = match response.status {
            StatusCode::OK => serde_json::from_value(response.body).map_err(|error| error.to_string()),
            status => Err(response.body["errors"][0].as_str().unwrap_or(status.as_str()).to_owned()),
        };
        Ok(parsed.map_err(|cause| {
            let text = format!("node {} failed to {action} state: {cause}", self.name);
            RestError::new(StatusCode::BAD_GATEWAY, text).into()
        }))
    }
}
