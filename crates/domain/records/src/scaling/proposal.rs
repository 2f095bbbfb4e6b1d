//! Describes a wanted parallelism for each vertex, and reduces it to the slots that exist.

use std::collections::{BTreeMap, BTreeSet};

use super::graph::{Group, slots};
use crate::progress::VertexReading;
use crate::record::{Baseline, RescaleRequest};

/// The limits keep a reason within the length of an event.
const MAX_NAME_CHARS: usize = 40;
const MAX_LISTED: usize = 3;

/// A change of the parallelism, with its cause.
#[derive(Debug, Clone, PartialEq)]
pub struct Proposal {
    /// The vertices, with their parallelism before the change.
    pub vertices: Vec<VertexReading>,
    /// Their parallelism afterwards.
    pub parallelism: Vec<u32>,
    /// The measurement or the request behind it.
    pub cause: String,
    /// Why a user's request is not met in full.
    pub limit: Option<String>,
    /// What the busy vertices could process before, by their ids.
    pub(super) throughput: BTreeMap<String, Baseline>,
    /// The vertex that the cause names.
    pub(super) subject: Option<usize>,
    /// True if it takes back a growth that has not helped.
    pub(super) is_undo: bool,
}

/// Returns the name of a vertex as reasons have it.
pub(super) fn short_name(vertex: &VertexReading) -> String {
    match vertex.name.char_indices().nth(MAX_NAME_CHARS) {
        Some((end, _)) => format!("{}...", &vertex.name[..end]),
        None => vertex.name.clone(),
    }
}

/// Returns why a group cannot exceed [`Group::most`].
pub(super) fn program_limit(group: &Group, vertices: &[VertexReading], fixed: &BTreeSet<String>) -> String {
    let (most, mut members) = (group.most(vertices, fixed), group.members.iter().map(|at| &vertices[*at]));
    let limiting = members.find(|vertex| fixed.contains(&vertex.id) || vertex.max_parallelism <= most);
    let name = limiting.map(short_name).unwrap_or_default();
    match most {
        1 => format!("the program has fixed {name} at 1"),
        _ => format!("{name} has a maximum parallelism of {most}"),
    }
}

impl Proposal {
    /// Returns what a user's request changes. Without an operator, it leaves out those that the program has fixed at 1.
    pub fn requested(
        vertices: Vec<VertexReading>,
        fixed: &BTreeSet<String>,
        request: &RescaleRequest,
    ) -> Self {
        let mut parallelism: Vec<_> = vertices.iter().map(|vertex| vertex.parallelism).collect();
        let (mut limit, mut is_found) = (None, false);
        for group in Group::all(&vertices) {
            let most = group.most(&vertices, fixed);
            let is_named = |id: &String| group.members.iter().any(|member| vertices[*member].id == *id);
            if request.operator.as_ref().map_or(most > 1, is_named) {
                is_found = true;
                group.set(&mut parallelism, request.parallelism.min(most));
                limit =
                    limit.or((most < request.parallelism).then(|| program_limit(&group, &vertices, fixed)));
            }
        }
        let limit = limit.or((!is_found).then(|| "the job has no such operator that can be rescaled".into()));
        let cause = format!("requested by {}", request.user.as_deref().unwrap_or("a user"));
        Self {
            vertices,
            parallelism,
            cause,
            limit,
            throughput: BTreeMap::new(),
            subject: None,
            is_undo: false,
        }
    }

    /// Returns the parallelism before the change.
    pub fn before(&self) -> Vec<u32> {
        self.vertices.iter().map(|vertex| vertex.parallelism).collect()
    }

    /// Returns the slots that the job needs afterwards.
    pub fn slots(&self) -> u32 {
        slots(&self.vertices, &self.parallelism)
    }

    /// Iterates over the vertices that change, with their new parallelism.
    pub fn changes(&self) -> impl Iterator<Item = (&VertexReading, u32)> {
        self.vertices.iter().zip(self.parallelism.iter().copied()).filter(|(it, to)| it.parallelism != *to)
    }

    /// Returns the part of the growth that fits into these slots. The widest vertices give way first.
    #[must_use]
    pub fn within(&self, available: u32) -> Self {
        let (mut part, groups) = (self.clone(), Group::all(&self.vertices));
        let mut most = self.parallelism.iter().copied().max().unwrap_or(0);
        while part.slots() > available && most > 1 {
            most -= 1;
            for group in &groups {
                let before = group.parallelism(&self.vertices);
                if part.parallelism[group.members[0]] > most.max(before) {
                    group.set(&mut part.parallelism, group.aligned(&self.vertices, most.max(before), before));
                }
            }
        }
        part
    }

    /// Records the throughput of the vertices that grow. A baseline that has no verdict yet stays.
    pub fn note_baselines(&self, baselines: &mut BTreeMap<String, Baseline>, at_ms: u64) {
        // A growth that was kept may have helped a little, so it must be possible again after an ordinary shrink.
        for (vertex, to) in self.changes().filter(|_| !self.is_undo) {
            baselines
                .retain(|id, it| *id != vertex.id || it.has_helped != Some(false) || to > it.parallelism);
        }
        for (vertex, _) in self.changes().filter(|(vertex, to)| *to > vertex.parallelism) {
            let is_judged = baselines.get(&vertex.id).is_none_or(|known| known.has_helped.is_some());
            if let Some(measured) = self.throughput.get(&vertex.id).filter(|_| is_judged) {
                baselines.insert(vertex.id.clone(), Baseline { at_ms, ..measured.clone() });
            }
        }
    }

    /// Returns the cause and the changes, such as `lag is 4m and growing; enrich is 98% busy; 4 to 8`.
    pub fn reason(&self) -> String {
        let changes: Vec<_> = self.changes().collect();
        let subject = self.subject.map(|at| &self.vertices[at].id);
        let describe = |(vertex, to): &(&VertexReading, u32)| match changes.len() {
            1 if subject == Some(&vertex.id) => format!("{} to {to}", vertex.parallelism),
            _ => format!("{} {} to {to}", short_name(vertex), vertex.parallelism),
        };
        let listed = changes.iter().take(MAX_LISTED).map(describe).collect::<Vec<_>>().join(", ");
        match changes.len() {
            0 => format!("{}; no change", self.cause),
            1..=MAX_LISTED => format!("{}; {listed}", self.cause),
            count => format!("{}; {listed} and {} more", self.cause, count - MAX_LISTED),
        }
    }
}
