//! Chooses the dispatchers that a node names in its fences.
//!
//! Any choice is safe. Every witness must respond during an outage of the store, and one must survive the node for its
//! jobs to move before the outage timeout.

use crate::record::{Node, Witness};

/// The most witnesses of a fence.
pub const MAX_WITNESSES: usize = 9;
/// Their ids and URLs must fit into this, so that three fences fit into the page of a handover file.
const MAX_WITNESS_BYTES: usize = 1000;
/// How long a departed dispatcher may stay a witness. It covers a reboot.
const DEPARTED_MS: u64 = 600_000;

/// Chooses the witnesses among the registered processes, which are ordered by name. Returns `None` if no dispatcher is
/// registered.
pub fn witnesses<'a>(nodes: impl Iterator<Item = &'a Node>) -> Option<Vec<Witness>> {
    let of = |node: &Node| {
        Some(Witness {
            id: node.witness_id.as_deref()?.to_owned(),
            url: node.rest_url()?,
            extra: Default::default(),
        })
    };
    let mut dispatchers = nodes.filter(|node| node.is_dispatcher()).peekable();
    dispatchers.peek()?;
    let mut all = dispatchers.filter_map(of).collect();
    truncate(&mut all);
    Some(all)
}

fn truncate(witnesses: &mut Vec<Witness>) {
    witnesses.truncate(MAX_WITNESSES);
    let bytes = |witness: &Witness| witness.id.len() + witness.url.len();
    while witnesses.len() > 1 && witnesses.iter().map(bytes).sum::<usize>() > MAX_WITNESS_BYTES {
        witnesses.pop();
    }
}

/// A node's witnesses over time. A dispatcher that has left stays one for a while if all others share the node's host,
/// because the failure of that host would otherwise leave no witness.
#[derive(Debug)]
pub struct WitnessChoice {
    /// Each with the time since which it has not been registered.
    chosen: Vec<(Witness, Option<u64>)>,
}

impl WitnessChoice {
    /// Continues from an earlier choice.
    pub fn after(witnesses: Vec<Witness>) -> Self {
        Self { chosen: witnesses.into_iter().map(|witness| (witness, None)).collect() }
    }

    /// True if the choice can change with time alone.
    pub fn has_departed(&self) -> bool {
        self.chosen.iter().any(|(_, departed_ms)| departed_ms.is_some())
    }

    /// Like [`witnesses`]. `is_local` tells whether a URL is on the node's host.
    pub fn update<'a>(
        &mut self,
        nodes: impl Iterator<Item = &'a Node>,
        is_local: impl Fn(&str) -> bool,
        now_ms: u64,
    ) -> Option<Vec<Witness>> {
        let registered = witnesses(nodes)?;
        let needs_more = !registered.is_empty() && registered.iter().all(|witness| is_local(&witness.url));
        self.chosen.retain_mut(|(earlier, departed_ms)| {
            let has_successor =
                registered.iter().any(|witness| witness.id == earlier.id || witness.url == earlier.url);
            let is_recent = now_ms < *departed_ms.get_or_insert(now_ms) + DEPARTED_MS;
            needs_more && is_recent && !has_successor && !is_local(&earlier.url)
        });
        self.chosen.splice(..0, registered.into_iter().map(|witness| (witness, None)));
        let mut all = self.chosen.iter().map(|(witness, _)| witness.clone()).collect();
        truncate(&mut all);
        Some(all)
    }
}
