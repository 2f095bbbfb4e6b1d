//! Reports whether a package is usable on a set of nodes, for `metactl icp wait`.

use std::str::FromStr;

use super::spread::required;
use crate::keys::{CopyKey, PackageKey};
use crate::names::{PackageId, check_node};
use crate::nodes;
use crate::record::{CopyState, NodeRef, Package, PackageState, Policy};
use crate::rejection::Rejection;
use crate::view::View;

/// The nodes on which the caller waits for a package.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeSelector {
    /// Every live target.
    All,
    /// More than half of the live targets.
    Majority,
    /// Exactly these nodes, whether or not they are targets.
    Named(Vec<String>),
}

impl FromStr for NodeSelector {
    type Err = Rejection;

    fn from_str(text: &str) -> Result<Self, Rejection> {
        match text {
            "all" => Ok(Self::All),
            "majority" => Ok(Self::Majority),
            names => {
                let names: Vec<String> = names.split(',').map(|name| name.trim().to_owned()).collect();
                names.iter().try_for_each(|name| check_node(name))?;
                Ok(Self::Named(names))
            }
        }
    }
}

/// A package's availability on the wanted nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Availability {
    /// There is no such package.
    Absent,
    /// The package is READY, and PRESENT on enough of the wanted nodes.
    Usable {
        /// The wanted nodes that have the package.
        on: Vec<String>,
    },
    /// The package is not usable yet.
    Waiting {
        /// The package's operation id. If it changes, the package was replaced.
        op: String,
        /// The package's state.
        state: PackageState,
        /// The number of wanted nodes that have the package.
        present: usize,
        /// The number of wanted nodes that must have it.
        needed: usize,
        /// The remaining nodes, each with its status.
        missing: Vec<(String, String)>,
    },
    /// The package will not become usable: it is being removed, or its create operation failed.
    Over {
        /// The reason, as a message for users.
        why: String,
    },
}

/// Returns a package's availability on the wanted nodes. Scope: [`crate::Scope::package`].
pub fn standing(view: &View, package: &PackageId, wanted: &NodeSelector) -> Result<Availability, Rejection> {
    let Some(found) = view.get(&PackageKey::new(package))? else { return Ok(Availability::Absent) };
    let reason = || found.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
    match found.state {
        PackageState::Purging if found.aborted => {
            return Ok(Availability::Over { why: format!("creating {package} failed{}", reason()) });
        }
        PackageState::Removing | PackageState::Purging => {
            return Ok(Availability::Over { why: format!("{package} is being removed{}", reason()) });
        }
        PackageState::Creating | PackageState::Ready => {}
    }
    let (nodes, needed) = match wanted {
        NodeSelector::All => targets(view, &found, Policy::All)?,
        NodeSelector::Majority => targets(view, &found, Policy::Majority)?,
        NodeSelector::Named(names) => (names.clone(), names.len()),
    };
    let (mut on, mut missing) = (Vec::new(), Vec::new());
    for node in nodes {
        match status_on(view, package, &found, &node)? {
            None => on.push(node),
            Some(status) => missing.push((node, status)),
        }
    }
    if found.state == PackageState::Ready && on.len() >= needed {
        return Ok(Availability::Usable { on });
    }
    Ok(Availability::Waiting { op: found.op.clone(), state: found.state, present: on.len(), needed, missing })
}

/// Returns the wanted names that are neither a live node, nor a target, nor the node of a copy record.
/// Scope: [`crate::Scope::package`].
pub fn unknown_nodes(
    view: &View,
    package: &PackageId,
    wanted: &NodeSelector,
) -> Result<Vec<String>, Rejection> {
    let NodeSelector::Named(names) = wanted else { return Ok(Vec::new()) };
    let found = view.get(&PackageKey::new(package))?;
    let mut unknown = Vec::new();
    for name in names {
        let is_target = found.as_ref().is_some_and(|found| found.targets.contains(name));
        let has_row = view.get(&CopyKey::new(package, name))?.is_some();
        if !is_target && !has_row && !nodes::runs_jobs(view, name)? {
            unknown.push(name.clone());
        }
    }
    Ok(unknown)
}

/// Returns the live targets and how many must have the package. That is at least one, so an empty set never succeeds.
fn targets(view: &View, found: &Package, policy: Policy) -> Result<(Vec<String>, usize), Rejection> {
    let mut live = Vec::new();
    for target in &found.targets {
        if nodes::current(view, target)?.is_some() {
            live.push(target.clone());
        }
    }
    let needed = required(policy, live.len());
    Ok((live, needed))
}

/// Returns `None` if the node has the package, and otherwise its status as a message for users.
fn status_on(
    view: &View,
    package: &PackageId,
    found: &Package,
    node: &String,
) -> Result<Option<String>, Rejection> {
    let row = view.get(&CopyKey::new(package, node))?.filter(|row| row.op == found.op);
    let Some(row) = row else {
        let lives = nodes::current(view, node)?.is_some();
        return Ok(Some(match (lives, found.targets.contains(node)) {
            (false, _) => "not alive".to_owned(),
            (true, true) => "waiting".to_owned(),
            (true, false) => format!("not a target: fetch it with metactl icp pull {package} --node {node}"),
        }));
    };
    let writer = NodeRef::new(node.clone(), row.incarnation);
    if !nodes::is_alive(view, &writer)? {
        return Ok(Some("not alive, or just restarted".to_owned()));
    }
    let detail = row.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
    Ok(match row.state {
        CopyState::Present => None,
        CopyState::Fetching => Some("FETCHING".to_owned()),
        CopyState::Failed => Some(format!("FAILED{detail}")),
        CopyState::Draining => Some("DRAINING".to_owned()),
        CopyState::Corrupt => Some(format!("CORRUPT{detail}")),
    })
}
