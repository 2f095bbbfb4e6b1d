//! Reserves a package's name and version (T1: absent -> CREATING) before any bytes are sent to other nodes.
//!
//! If two coordinators race, exactly one transaction finds the key absent, and the other reads the winner's record.

use kv_client::Stored;
use kv_types::LeaseId;

use super::content_named::{check_content, check_owner, is_content_named};
use super::hold_manifest;
use super::spread::{Goal, Sites};
use crate::keys::{NameKey, NodeKey, PackageKey, ReqKey};
use crate::names::PackageId;
use crate::nodes;
use crate::ownership::Actor;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{
    Manifest, NameHolder, NodeRef, Package, PackageOrigin, PackageState, Policy, Req, ReqOutcome,
};
use crate::rejection::{Class, Rejection};
use crate::view::View;

/// Selects the nodes that should hold a package.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Targets {
    /// Every node that is alive now.
    Live,
    /// This number of live nodes, starting with the coordinator, on different hosts and in different zones if possible. A
    /// JAR or a private package gets at least four.
    Some(u32),
    /// The nodes with these names.
    Named(Vec<String>),
}

/// A request to create or register a package.
#[derive(Debug, Clone)]
pub struct Reserve {
    /// The package's name and version.
    pub package: PackageId,
    /// The new operation id: 32 random hex digits.
    pub op: String,
    /// How the package is created.
    pub origin: PackageOrigin,
    /// The live node that coordinates the operation.
    pub coordinator: NodeRef,
    /// The digest and the file list, if they are already known.
    pub manifest: Option<(String, Manifest)>,
    /// True if the manifest is known but the files are not yet uploaded. Targets then wait for [`super::announce`].
    pub uploading: bool,
    /// The nodes that should hold the package.
    pub targets: Targets,
    /// How many targets must hold the package before it is READY.
    pub policy: Policy,
    /// The client's request id, and the retention lease for its outcome.
    pub request: Option<(String, LeaseId)>,
    /// The wall-clock time, for display only.
    pub now_ms: u64,
    /// For a register operation, the directory on each target to copy the files from.
    pub from: Option<String>,
    /// The user who owns the package, and its name if that is new.
    pub actor: Actor,
    /// The value of [`Package::records_modes`].
    pub records_modes: bool,
}

/// The result of a reservation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reserved {
    /// The package is CREATING under the request's operation id.
    Started {
        /// The nodes that should hold the package.
        targets: Vec<String>,
    },
    /// The package is already READY. If the request had a digest, the content is the same. Otherwise the caller
    /// compares the files that it receives with `digest`.
    Ready {
        /// The existing package's operation id.
        op: String,
        /// The existing package's digest.
        digest: Option<String>,
    },
    /// An earlier attempt of the same request is in progress. The caller waits for that operation.
    Joined {
        /// The id of the operation to wait for.
        op: String,
    },
}

/// Checks that the actor may create `package`. A new version requires owning the name, because it could become the `latest`
/// that other users' jobs run. Offering an existing package again changes nothing. Scope: [`crate::Scope::package`].
pub fn check_create(view: &View, package: &PackageId, actor: &Actor) -> Result<(), Rejection> {
    if is_content_named(package) || view.created_at(&PackageKey::new(package))?.is_some() {
        return Ok(());
    }
    actor.check(view, &NameKey::of(&package.name))
}

/// Reserves name and version. Scope: [`crate::Scope::package`], the manifest, the request.
pub fn reserve_package(view: &View, request: &Reserve) -> Result<Plan<Reserved>, Rejection> {
    let (actor, records_modes) = (&request.actor, request.records_modes);
    let key = PackageKey::new(&request.package);
    let found = view.get(&key)?;
    if let Some(found) = &found
        && found.op == request.op
    {
        return Ok(Plan::already(Reserved::Started { targets: found.targets.clone() }));
    }
    if let Some(outcome) = earlier_outcome(view, request, found.as_ref())? {
        return Ok(Plan::already(outcome));
    }
    if let Some(found) = &found {
        return occupied(view, request, found).map(Plan::already);
    }
    check_create(view, &request.package, actor)?;
    check_owner(&request.package, actor)?;
    if actor.is_restricted() && is_content_named(&request.package) {
        check_content(&request.package, request.manifest.as_ref().map(|(_, manifest)| manifest))?;
    }
    nodes::check_alive(view, &request.coordinator)?;
    let mut package = Package { ownership: actor.stamp(), records_modes, ..new_package(request) };
    let targets = choose_targets(view, request, &package)?;
    package.targets.clone_from(&targets);
    package.is_for_all_nodes = request.targets == Targets::Live;
    let txn = TxnBuilder::new()
        .if_absent(&key)
        .if_created_at(&NodeKey::new(&request.coordinator.node), request.coordinator.incarnation);
    let txn = take_name(view, txn, &request.package, actor)?;
    let txn = match &request.manifest {
        Some((digest, manifest)) => hold_manifest(view, txn, &request.package, digest, manifest)?,
        None => txn,
    };
    let txn = remember_request(view, txn, request)?;

    Ok(txn.put_package(view, &key, &package).returning(Reserved::Started { targets }))
}

fn new_package(request: &Reserve) -> Package {
    let manifest = request.manifest.as_ref();
    Package {
        op: request.op.clone(),
        state: PackageState::Creating,
        origin: request.origin,
        coordinator: request.coordinator.clone(),
        epoch: 1,
        manifest: manifest.map(|(digest, _)| digest.clone()),
        uploading: request.uploading && manifest.is_some(),
        bytes: manifest.map_or(0, |(_, manifest)| manifest.bytes()),
        files: manifest.map_or(0, |(_, manifest)| manifest.files.len() as u64),
        policy: request.policy,
        targets: Vec::new(),
        error: None,
        aborted: false,
        request: request.request.as_ref().map(|(id, _)| id.clone()),
        created_at_ms: request.now_ms,
        from: request.from.clone(),
        ownership: Default::default(),
        records_modes: false,
        is_reused: false,
        is_for_all_nodes: false,
        keeps_files: false,
        extra: Default::default(),
    }
}

/// Returns the outcome of an earlier attempt of the same request, if there was one. `found` is the package's record. Fails if
/// that attempt failed, or was for another package or other content.
fn earlier_outcome(
    view: &View,
    request: &Reserve,
    found: Option<&Stored<Package>>,
) -> Result<Option<Reserved>, Rejection> {
    let Some((id, _)) = &request.request else { return Ok(None) };
    let Some(earlier) = view.get(&ReqKey { request: id.clone() })? else { return Ok(None) };
    let already_used = |purpose: &str| {
        let text = format!("request id {id} was already used for {purpose}: use another request id");
        Rejection::new(Class::Different, text)
    };
    if earlier.package != request.package {
        return Err(already_used(&earlier.package.to_string()));
    }
    let offered_digest = request.manifest.as_ref().map(|(digest, _)| digest);
    match &earlier.outcome {
        ReqOutcome::Running => match (offered_digest, found) {
            // A request that has its files in the body has no digest until they are received.
            (Some(_), Some(found)) if found.manifest.is_none() => occupied(view, request, found).map(Some),
            (Some(_), Some(found)) if found.manifest.as_ref() != offered_digest => {
                Err(already_used(&format!("{} with other content", request.package)))
            }
            _ => Ok(Some(Reserved::Joined { op: earlier.op.clone() })),
        },
        ReqOutcome::Ok => match found {
            // The request's record has no digest, and the package may have been removed and created again since.
            Some(found) if matches!(found.state, PackageState::Creating | PackageState::Ready) => {
                occupied(view, request, found).map(Some)
            }
            _ => Ok(Some(Reserved::Ready { op: earlier.op.clone(), digest: offered_digest.cloned() })),
        },
        ReqOutcome::Failed(reason) => Err(Rejection::wrong_state(reason.clone())),
    }
}

/// Returns the result for a name and version that already exist, which depends on that package's state.
fn occupied(view: &View, request: &Reserve, found: &Stored<Package>) -> Result<Reserved, Rejection> {
    let package = &request.package;
    match found.state {
        PackageState::Ready => match (&request.manifest, &found.manifest) {
            (Some((ours, _)), Some(theirs)) if ours != theirs => Err(Rejection::new(
                Class::Exists,
                format!("{package} already exists with other content: remove it first or use another version"),
            )),
            _ => Ok(Reserved::Ready { op: found.op.clone(), digest: found.manifest.clone() }),
        },
        PackageState::Creating if nodes::is_alive(view, &found.coordinator)? => Err(Rejection::new(
            Class::InProgress,
            format!("{package} already exists: it is being created by node {}", found.coordinator.node),
        )),
        PackageState::Creating => Err(Rejection::new(
            Class::InProgress,
            format!(
                "{package} is being created by node {}, which was lost: the operation will be rolled back shortly",
                found.coordinator.node
            ),
        )
        .for_now()),
        PackageState::Removing => {
            Err(Rejection::new(Class::Removing, format!("{package} is being removed and still in use: try again later")))
        }
        PackageState::Purging => {
            Err(Rejection::new(Class::Removing, format!("{package} is being deleted on its nodes: try again later"))
                .for_now())
        }
    }
}

/// Reserves the lower-case name. If another version has already done so, requires that its record is unchanged.
fn take_name(
    view: &View,
    txn: TxnBuilder,
    package: &PackageId,
    actor: &Actor,
) -> Result<TxnBuilder, Rejection> {
    let key = NameKey::of(&package.name);
    match view.get(&key)? {
        Some(held) if held.name == package.name => Ok(txn.if_unchanged(&key, &held)),
        Some(held) => Err(Rejection::new(
            Class::NameCase,
            format!("package {} exists: {} differs from it only in letter case", held.name, package.name),
        )),
        None => {
            let record = NameHolder {
                name: package.name.clone(),
                ownership: actor.stamp(),
                extra: Default::default(),
            };
            Ok(txn.if_absent(&key).put(&key, &record))
        }
    }
}

fn remember_request(view: &View, txn: TxnBuilder, request: &Reserve) -> Result<TxnBuilder, Rejection> {
    let Some((id, lease)) = &request.request else { return Ok(txn) };
    let key = ReqKey { request: id.clone() };
    debug_assert!(view.get(&key)?.is_none(), "a known request id is handled before the reservation");
    let kind = if request.origin == PackageOrigin::Register { "register" } else { "create" };
    let record = Req {
        kind: kind.into(),
        package: request.package.clone(),
        op: request.op.clone(),
        outcome: ReqOutcome::Running,
        extra: Default::default(),
    };
    Ok(txn.if_absent(&key).put_leased(&key, &record, *lease))
}

fn choose_targets(view: &View, request: &Reserve, package: &Package) -> Result<Vec<String>, Rejection> {
    let live: Vec<String> = nodes::live_nodes(view)?.into_iter().map(|(id, _)| id.node).collect();
    if live.is_empty() {
        return Err(no_live_node());
    }
    match &request.targets {
        Targets::Live => Ok(sorted(live)),
        Targets::Named(names) => {
            if names.is_empty() {
                return Err(Rejection::bad_request("the list of target nodes is empty"));
            }
            if let Some(missing) = names.iter().find(|name| !live.contains(name)) {
                return Err(Rejection::bad_request(format!("{missing} is not a live node")));
            }
            let mut names = sorted(names.clone());
            names.dedup();
            Ok(names)
        }
        Targets::Some(count) => {
            let (sites, first) = (Sites::of(view)?, request.coordinator.node.as_str());
            let goal = Goal { copies: *count as usize, spreads: true }.kept(package);
            let mut targets = vec![first.to_owned()];
            targets.extend(sites.additions(package, goal, &[first], |_| true).map(Into::into));
            Ok(targets)
        }
    }
}

fn sorted(mut names: Vec<String>) -> Vec<String> {
    names.sort();
    names
}

/// Returns the error for a cluster without a live node.
fn no_live_node() -> Rejection {
    Rejection::new(
        Class::NoLiveNode,
        "no node is alive: start a node, or set jobmanager.jobmaster.single.enable=false",
    )
}
