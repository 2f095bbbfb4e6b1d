//! Implements the steps of [`super::register`] that reserve the name, and that collect and compare the targets' file lists.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use client_runtime::now_ms;
use futures_util::future::join_all;
use package_files::peer::Peer;
use package_files::{Finding, Manifest};
use records::keys::NodeKey;
use records::ownership::Actor;
use records::packages::{Inspections, Reserve, Reserved, inspections};
use records::record::{NodeRef, PackageOrigin, Policy};
use records::{PackageId, View};

use super::report::{FailureKind, Findings, Report, Row, compare, unexpected};
use super::{Register, RegisterError, Registered};
use crate::operation::Operation;
use crate::operation::retry::{RetryOn, retry};
use crate::reserve::reserve;
use crate::state::PackageNode;
use crate::transfer::error::{CreateError, reason_of};

/// Runs one registration on this node.
pub(super) struct Coordinator {
    me: NodeRef,
    pub params: Register,
    pub operation: Operation,
}

impl Coordinator {
    pub(crate) fn new(node: Arc<PackageNode>, params: Register) -> Result<Self, CreateError> {
        let Some(session) = node.session.borrow().clone() else { return Err(CreateError::NotRegistered) };
        let operation = Operation::new(node, params.package.clone(), params.timeout);
        Ok(Self { me: session.me, params, operation })
    }

    /// Reserves the package's name and version.
    pub(crate) async fn reserve(&mut self, actor: &Actor) -> Result<Reserved, CreateError> {
        let request = Reserve {
            package: self.operation.package.clone(),
            op: self.operation.op.clone(),
            origin: PackageOrigin::Register,
            coordinator: self.me.clone(),
            manifest: None,
            uploading: false,
            targets: self.params.targets.clone(),
            policy: Policy::All,
            request: None,
            now_ms: now_ms(),
            from: self.params.from.clone(),
            actor: actor.clone(),
            records_modes: true,
        };
        reserve(&mut self.operation, request, RetryOn::Both).await
    }

    /// Waits until every live target has reported its inspection.
    pub(crate) async fn wait_for_inspections(&self) -> Result<Inspections, RegisterError> {
        let (package, op) = (&self.params.package, &self.operation.op);
        let mut waiting = Vec::new();
        let reported = self.operation.wait_for(|view| {
            let reported = inspections(view, package, op)?;
            waiting.clone_from(&reported.waiting);
            Ok(reported.waiting.is_empty().then_some(reported))
        });
        let reported = reported.await?;
        reported.ok_or_else(|| {
            let text = format!(
                "not every node hashed its files within {:?}: waited for {}",
                self.params.timeout,
                waiting.join(", ")
            );
            CreateError::TimedOut(text).into()
        })
    }

    /// Returns the manifest that all targets agree on. Each node is asked for its file list only if the digests differ.
    pub(crate) async fn agreed_manifest(&self, reported: &Inspections) -> Result<Manifest, RegisterError> {
        let digests: BTreeSet<&String> = reported.found.iter().map(|(_, digest)| digest).collect();
        let all_agree = digests.len() == 1 && reported.failed.is_empty();
        let Some(digest) = digests.first().filter(|_| all_agree) else {
            let nodes: Vec<&String> =
                reported.found.iter().chain(&reported.failed).map(|(node, _)| node).collect();
            let findings = self.fetch_findings(&nodes).await?;
            return match compare(&findings, self.params.expect.as_ref()) {
                Err(report) => Err(RegisterError::Files(report)),
                Ok(_) => Err(CreateError::Undone(
                    "the nodes' file lists contradict the digests that they reported; try again".into(),
                )
                .into()),
            };
        };
        let nodes: Vec<&String> = reported.found.iter().map(|(node, _)| node).collect();
        if let Some(expect) = self.params.expect.filter(|expect| expect.to_string() != **digest) {
            return Err(RegisterError::Files(unexpected(&nodes, digest, &expect)));
        }
        for node in nodes {
            match self.fetch_findings(&[node]).await?.remove(node) {
                Some(Finding::Found { files }) if files.digest().to_string() == **digest => return Ok(files),
                other => tracing::warn!(
                    node,
                    ?other,
                    "a node did not send the file list that matches its reported digest"
                ),
            }
        }
        Err(CreateError::Undone("no node sent its file list; try again".into()).into())
    }

    /// If `error` is the failure of nodes to adopt their files, returns the report that names those files.
    pub(crate) async fn find_unusable_files(
        &self,
        error: &CreateError,
    ) -> Result<Option<Report>, RegisterError> {
        if !matches!(error, CreateError::Undone(_) | CreateError::Full(_)) {
            return Ok(None);
        }
        let reported = inspections(&self.read_records().await?, &self.operation.package, &self.operation.op)?;
        let failed: Vec<&String> = reported.failed.iter().map(|(node, _)| node).collect();
        if failed.is_empty() {
            return Ok(None);
        }
        let report = compare(&self.fetch_findings(&failed).await?, None).err();
        Ok(report.map(|report| Report { text: reason_of(error), blame: FailureKind::Unusable, ..report }))
    }

    /// Gets the full inspection results of these nodes. A node that does not respond is UNREACHABLE.
    async fn fetch_findings(&self, nodes: &[&String]) -> Result<Findings, RegisterError> {
        let view = self.read_records().await?;
        let node = &self.operation.node;
        let asked = nodes.iter().map(|name| {
            let address = view.get(&NodeKey::new(name)).ok().flatten().and_then(|n| n.value.node_address);
            async move {
                let found = match address {
                    _ if **name == node.name => node
                        .inspections
                        .finding(&self.operation.op)
                        .ok_or("the node no longer has its inspection result".to_owned()),
                    Some(address) => self.fetch_finding(node.fetcher.peers().at(address)).await,
                    None => Err("the node is no longer registered".to_owned()),
                };
                let found = found.unwrap_or_else(|error| Finding::Rejected {
                    state: "UNREACHABLE".into(),
                    file: None,
                    error,
                });
                ((*name).clone(), found)
            }
        });
        Ok(join_all(asked).await.into_iter().collect::<BTreeMap<_, _>>())
    }

    async fn fetch_finding(&self, peer: Peer) -> Result<Finding, String> {
        let PackageId { name, version, .. } = &self.params.package;
        peer.inspection(name, version, &self.operation.op).await.map_err(|e| e.to_string())
    }

    /// Reads the records of the package and of the nodes.
    async fn read_records(&self) -> Result<View, CreateError> {
        let Operation { node, package, deadline, .. } = &self.operation;
        let scope = self.operation.scope().and_references(package);
        let read = || async {
            View::load(&*node.kv, scope.clone())
                .await
                .map_err(|error| CreateError::Unknown(error.to_string()))
        };
        retry(RetryOn::StoreErrors, *deadline, read).await
    }

    /// Returns the status of the READY package, with a row for each node.
    pub(crate) async fn status(&self) -> Result<Registered, RegisterError> {
        let status = self.operation.status().await?;
        let rows = status.nodes.iter().map(|copy| {
            let state = if copy.status == "PRESENT" { "OK" } else { copy.status };
            Row::whole(&copy.node, if copy.alive { state } else { "OFFLINE" })
        });
        Ok(Registered { rows: rows.collect(), status })
    }
}
