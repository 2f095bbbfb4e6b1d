//! Restores the copies of a READY package whose content is offered again by a create, an import or a register.
//!
//! The records may outlive the bytes, so the request succeeds only once a node has verified its copy. Files that the
//! caller has staged are served as blobs, from which this node and the others fetch.

use std::collections::BTreeMap;

use client_runtime::node_api::NodeClient;
use futures_util::future::join_all;
use package_files::Manifest;
use records::keys::{CopyKey, PackageKey, encode_segment, encode_value};
use records::nodes::live_nodes;
use records::packages::{PackageStatus, ready_package};
use records::record::{CopyState, Package};
use records::{Class, Rejection, View};
use serde_json::Value;
use tokio::time::Instant;

use crate::copies::manifest_of;
use crate::copies::modes::FileModes;
use crate::operation::Operation;
use crate::state::request_session;
use crate::transfer::error::CreateError;

/// Loads the package, which must be READY.
pub(crate) async fn load_ready(operation: &Operation) -> Result<(View, Package), CreateError> {
    let view = View::load(&*operation.node.kv, operation.scope().and_references(&operation.package)).await;
    let view = view.map_err(|error| CreateError::Unknown(error.to_string()))?;
    ready_package(&view, &operation.package)?;
    let found = view.get(&PackageKey::new(&operation.package))?;
    let found =
        found.ok_or_else(|| Rejection::not_found(format!("there is no package {}", operation.package)))?;
    Ok((view, found.value))
}

/// Returns the stored package, or fails with EXISTS if it does not have the `offered` content.
pub(crate) async fn check_same_content(
    operation: &Operation,
    offered: &Manifest,
    offered_modes: FileModes,
) -> Result<Package, CreateError> {
    let (_, found) = load_ready(operation).await?;
    compare_content(operation, &found, offered, offered_modes).await?;
    Ok(found)
}

/// Fails with EXISTS unless the package `found` has the `offered` content. Modes count only if both sides record them.
pub(super) async fn compare_content(
    operation: &Operation,
    found: &Package,
    offered: &Manifest,
    offered_modes: FileModes,
) -> Result<(), CreateError> {
    if found.manifest == Some(offered.digest().to_string()) {
        return Ok(());
    }
    let session = request_session(&operation.node).ok_or(CreateError::NotRegistered)?;
    let _done = session.lost.clone().drop_guard();
    let stored = manifest_of(&operation.node, &session, found).await;
    let difference = match stored {
        Ok(stored) if stored.files() == offered.files() => {
            if offered_modes == FileModes::Omitted || FileModes::of(found) == FileModes::Omitted {
                return Ok(());
            }
            "other executable bits or empty directories"
        }
        _ => "other content",
    };
    let text = format!(
        "{} already exists with {difference}: remove it first or use another version",
        operation.package
    );
    Err(Rejection::new(Class::Exists, text).into())
}

/// Where the nodes can fetch the files that their copies lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// This node has all the files in a staging directory.
    StagedFiles,
    /// The request brought no files.
    OtherCopies,
}

/// Verifies and repairs every copy, and returns the package's status. Fails with UNIT_NOT_READY if no node has an intact
/// copy afterwards.
pub(crate) async fn restore(operation: &Operation, source: Source) -> Result<PackageStatus, CreateError> {
    let Operation { node, package, .. } = operation;
    let (view, found) = load_ready(operation).await?;
    let restore = Restore::new(operation, &found)?;
    let (mut holders, mut bystander) = (Vec::new(), None);
    for (peer, record) in live_nodes(&view)? {
        let Some(address) = record.value.node_address else { continue };
        let state = view.readable(&CopyKey::new(package, &peer.node))?.map(|row| row.state);
        let first_call = if state == Some(CopyState::Present) { Call::Verify } else { Call::Pull };
        let holder = Holder { node: peer.node, address, first_call };
        if state.is_some() || found.targets.contains(&holder.node) {
            holders.push(holder);
        } else if holder.node == node.name {
            bystander = Some(holder);
        }
    }
    let mut failures =
        restore.on_each(holders.iter().map(|holder| (holder, holder.first_call)).collect()).await;
    if source == Source::StagedFiles
        && failures.len() == holders.len()
        && let Some(bystander) = bystander
    {
        // Only the staged bytes are left: this node keeps a copy until the targets can fetch it.
        failures.extend(restore.on_each(vec![(&bystander, Call::Pull)]).await);
        holders.push(bystander);
    }
    if failures.len() == holders.len() {
        let reasons: String =
            failures.iter().map(|(node, reason)| format!("; node {node}: {reason}")).collect();
        let advice = match source {
            Source::StagedFiles => "",
            Source::OtherCopies => "; send its files to restore it, for example with metactl icp create",
        };
        let text = format!("{package} is LOST: no live node has an intact copy{advice}{reasons}");
        return Err(Rejection::new(Class::PackageNotReady, text).into());
    }
    // A node that had no source at first has one now.
    let failed = holders.iter().filter(|holder| failures.contains_key(&holder.node));
    for (node, reason) in restore.on_each(failed.map(|holder| (holder, Call::Pull)).collect()).await {
        tracing::warn!(%package, node, reason, "failed to restore a copy");
    }
    operation.status().await
}

/// A live node that holds the package or should.
pub(super) struct Holder {
    pub node: String,
    pub address: String,
    pub first_call: Call,
}

/// What a node is asked to do with its copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Call {
    /// Hash a copy that is recorded as PRESENT, and fetch the package if the copy is damaged.
    Verify,
    /// Fetch the package.
    Pull,
}

pub(super) struct Restore<'a> {
    operation: &'a Operation,
    client: NodeClient,
    /// The stored package's operation id.
    op: &'a str,
}

impl<'a> Restore<'a> {
    pub(super) fn new(operation: &'a Operation, found: &'a Package) -> Result<Self, CreateError> {
        let node = &operation.node;
        let client = NodeClient::with_transport(node.views.clone(), node.fetcher.peers().transport().clone());
        Ok(Self {
            operation,
            client: client.map_err(|error| CreateError::Unknown(error.to_string()))?,
            op: &found.op,
        })
    }

    /// Restores the copies concurrently. Returns the errors by node.
    async fn on_each(&self, calls: Vec<(&Holder, Call)>) -> BTreeMap<String, String> {
        let mut restores = Vec::new();
        for (holder, call) in calls {
            restores.push(async move { Some((holder.node.clone(), self.on(holder, call).await.err()?)) });
        }
        join_all(restores).await.into_iter().flatten().collect()
    }

    pub(super) async fn on(&self, holder: &Holder, call: Call) -> Result<(), String> {
        if call == Call::Verify {
            let verified =
                self.post(holder, &format!("verify?op={}&repair=true", encode_value(self.op))).await?;
            if verified["rows"].as_array().is_some_and(Vec::is_empty) {
                return Ok(());
            }
        }
        self.post(holder, "pull").await.map(drop)
    }

    async fn post(&self, holder: &Holder, action: &str) -> Result<Value, String> {
        let package = &self.operation.package;
        let path = format!(
            "/packages/{}/{}/{action}",
            encode_segment(&package.name),
            encode_segment(&package.version)
        );
        let limit = self.operation.deadline.saturating_duration_since(Instant::now());
        let response =
            self.client.post(&holder.address, &path, limit).await.map_err(|error| error.to_string())?;
        if response.status.is_success() {
            return Ok(response.body);
        }
        Err(response.body["errors"][0].as_str().map_or_else(|| response.status.to_string(), str::to_owned))
    }
}
