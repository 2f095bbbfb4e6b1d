//! Finds the processes whose cluster-wide settings differ from those of the others.
//!
//! A key is compared among the processes that publish it. The odd ones are those that lack the most common value. In a tie,
//! the most cautious value counts as the common one, or else that of the oldest registration.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use kv_client::TypedKey as _;

use super::reasons::bounded;
use super::{Observed, Reason, ReasonKind};
use crate::keys::{NodeKey, NodeSeenKey};
use crate::nodes::departed;
use crate::record::{Node, Settings};
use crate::rejection::Rejection;
use crate::view::View;

/// A registration has this setting in a field of its own.
const SINGLE_ENABLE: &str = "jobmanager.jobmaster.single.enable";

struct Process {
    role: &'static str,
    name: String,
    settings: Settings,
}

impl Process {
    fn caution(&self, key: &str) -> Option<u64> {
        self.settings.caution.get(key).copied()
    }
}

/// Scope: the nodes. The processes that have left are considered if the view has the remembered nodes too.
pub(super) fn of_settings(observed: &Observed, view: &View) -> Result<Vec<Reason>, Rejection> {
    let (live, left) = (live(observed, view)?, left(view)?);
    let keys: BTreeSet<_> = live.iter().flat_map(|process| process.settings.values.keys()).collect();
    let mut found: Vec<_> = keys.into_iter().flat_map(|key| differences(key, &live, &left)).collect();
    // The list is cut short, so each process comes once before any comes twice.
    let mut counts = BTreeMap::<String, usize>::new();
    found.sort_by_cached_key(|(name, _)| {
        *counts.entry(name.clone()).and_modify(|count| *count += 1).or_default()
    });
    Ok(bounded(ReasonKind::SettingDiffers, found.into_iter(), "settings differ"))
}

/// Returns the replicas, and then the registered processes from the oldest to the newest.
fn live(observed: &Observed, view: &View) -> Result<Vec<Process>, Rejection> {
    let replicas = observed.replicas.iter().map(|replica| Process {
        role: "replica",
        name: replica.name.clone(),
        settings: replica.settings.clone(),
    });
    let mut registered = view.all::<NodeKey>()?;
    registered.sort_by_key(|(_, node)| node.create_revision);
    let registered = registered.into_iter().map(|(key, node)| Process {
        role: if node.is_dispatcher() { "dispatcher" } else { "node" },
        name: key.node,
        settings: published(&node),
    });
    Ok(replicas.chain(registered).collect())
}

fn published(node: &Node) -> Settings {
    let mut settings = node.settings.clone();
    settings.values.extend(node.single_enable.map(|value| (SINGLE_ENABLE.to_owned(), value.to_string())));
    settings
}

fn left(view: &View) -> Result<Vec<Process>, Rejection> {
    if !view.snapshot().covers_prefix(NodeSeenKey::PREFIX.as_bytes()) {
        return Ok(Vec::new());
    }
    let all = departed(view)?.into_iter();
    Ok(all.map(|(name, seen)| Process { role: "process", name, settings: seen.settings.clone() }).collect())
}

/// Returns the name of each odd process, with a line that explains it.
fn differences(key: &str, live: &[Process], left: &[Process]) -> Vec<(String, String)> {
    let mut groups = BTreeMap::<&str, Vec<(usize, &Process)>>::new();
    for (rank, process) in live.iter().enumerate() {
        if let Some(value) = process.settings.values.get(key) {
            groups.entry(value).or_default().push((rank, process));
        }
    }
    let most_common = groups.iter().max_by_key(|(_, group)| {
        let (rank, oldest) = group[0];
        (group.len(), oldest.caution(key), Reverse(rank))
    });
    let Some((common, group)) = most_common else { return Vec::new() };
    let (shown, example) = (quoted(common), &group[0].1.name);
    let others = match group.len() {
        1 => format!("{example} has {shown}"),
        count => format!("{example} and {} more have {shown}", count - 1),
    };
    let in_effect = most_cautious(key, live.iter().chain(left));
    let effect = match in_effect {
        Some((_, value)) => format!("{value} decides what is deleted"),
        None => "each uses its own value".to_owned(),
    };
    let mut found = Vec::new();
    for (value, group) in groups.iter().filter(|(value, _)| *value != common) {
        for (_, Process { role, name, .. }) in group {
            let value = quoted(value);
            let text = format!(
                "{role} {name} has {key} = {value}, but {others}, and {effect}: restart it with the same value, or change \
                 the others"
            );
            found.push((name.clone(), text));
        }
    }
    // Otherwise nothing would explain the value in effect, or warn that it ends.
    if let Some((Process { role, name, .. }, value)) =
        in_effect.filter(|(_, value)| !groups.contains_key(value))
    {
        let text = format!(
            "{role} {name} has left with {key} = {value}, but {others}, and {effect} for a day after it left: start it \
             with the same value, or run metactl node forget {name}"
        );
        found.push((name.clone(), text));
    }
    found
}

/// Returns the value that deletes the least, and the first process that has it.
fn most_cautious<'a>(key: &str, all: impl Iterator<Item = &'a Process>) -> Option<(&'a Process, &'a str)> {
    let ranked =
        all.filter_map(|process| Some((process.caution(key)?, process, process.settings.values.get(key)?)));
    ranked.min_by_key(|(caution, ..)| Reverse(*caution)).map(|(_, process, value)| (process, value.as_str()))
}

/// Keeps an empty value, or one with spaces, recognizable within a sentence.
fn quoted(value: &str) -> String {
    let is_list = value.starts_with('[');
    if value.is_empty() || (value.contains(' ') && !is_list) {
        format!("{value:?}")
    } else {
        value.to_owned()
    }
}
