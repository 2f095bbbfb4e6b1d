//! Derives from a job's graph which parallelism an operator can use, and how many slots the job needs.

use std::collections::{BTreeMap, BTreeSet};

use crate::progress::VertexReading;

/// Returns the slots that the vertices need with this parallelism. The subtasks of one sharing group share slots.
pub fn slots(vertices: &[VertexReading], parallelism: &[u32]) -> u32 {
    widest(vertices, parallelism).values().sum()
}

/// Returns the highest parallelism in each slot sharing group.
pub(super) fn widest<'a>(vertices: &'a [VertexReading], parallelism: &[u32]) -> BTreeMap<&'a str, u32> {
    let mut widest = BTreeMap::new();
    for (vertex, count) in vertices.iter().zip(parallelism) {
        let most = widest.entry(vertex.sharing_group.as_str()).or_insert(0);
        *most = (*count).max(*most);
    }
    widest
}

/// Returns the vertices that the program has fixed at 1. They must have the parallelism with which the job has started.
pub fn fixed_operators(vertices: &[VertexReading], parallelism_of_run: u32) -> BTreeSet<String> {
    let is_fixed = |vertex: &&VertexReading| {
        vertex.parallelism == 1 && vertex.has_own_parallelism.unwrap_or(parallelism_of_run > 1)
    };
    vertices.iter().filter(is_fixed).map(|vertex| vertex.id.clone()).collect()
}

/// Returns the share of a vertex's records that its busiest subtask gets, if they are spread evenly over its key groups
/// or partitions.
pub(super) fn share(vertex: &VertexReading, parallelism: u32) -> f64 {
    let parts = vertex.partitions.or(vertex.is_keyed.then_some(vertex.max_parallelism)).filter(|it| *it > 0);
    let parallelism = parallelism.max(1);
    parts.map_or(1.0 / f64::from(parallelism), |parts| {
        f64::from(parts.div_ceil(parallelism)) / f64::from(parts)
    })
}

/// Returns a number for each vertex, which is the same for those of one pipeline. A job can have several that share no records.
pub(super) fn pipelines(vertices: &[VertexReading]) -> Vec<usize> {
    let mut numbers: Vec<usize> = (0..vertices.len()).collect();
    for (at, vertex) in vertices.iter().enumerate() {
        for input in (0..at).filter(|input| vertex.inputs.contains(&vertices[*input].id)) {
            let joined = numbers[input];
            numbers.iter_mut().filter(|number| **number == joined).for_each(|number| *number = at);
        }
    }
    numbers
}

/// Vertices that forward connections join. They keep one parallelism, because the program may rely on their order of records.
#[derive(Debug)]
pub(super) struct Group {
    pub members: Vec<usize>,
}

impl Group {
    pub(crate) fn all(vertices: &[VertexReading]) -> Vec<Self> {
        let mut groups: Vec<Self> = Vec::new();
        for (at, vertex) in vertices.iter().enumerate() {
            let is_joined = |group: &mut Self| {
                group.members.iter().any(|member| vertex.forward_inputs.contains(&vertices[*member].id))
            };
            let joined = groups.extract_if(.., is_joined).flat_map(|group| group.members);
            let members = joined.chain([at]).collect();
            groups.push(Self { members });
        }
        groups
    }

    fn of<'a>(&'a self, vertices: &'a [VertexReading]) -> impl Iterator<Item = &'a VertexReading> {
        self.members.iter().map(|member| &vertices[*member])
    }

    pub(crate) fn parallelism(&self, vertices: &[VertexReading]) -> u32 {
        self.of(vertices).map(|vertex| vertex.parallelism).max().unwrap_or(1)
    }

    /// Returns the highest parallelism that Flink and the program allow.
    pub(crate) fn most(&self, vertices: &[VertexReading], fixed: &BTreeSet<String>) -> u32 {
        let most =
            |vertex: &VertexReading| if fixed.contains(&vertex.id) { 1 } else { vertex.max_parallelism };
        self.of(vertices).map(most).min().unwrap_or(1).max(1)
    }

    /// Returns the lowest parallelism, not below `least`, whose busiest subtasks get no more records than with `wanted`.
    pub(crate) fn aligned(&self, vertices: &[VertexReading], wanted: u32, least: u32) -> u32 {
        let is_as_good =
            |lower: &u32| self.of(vertices).all(|vertex| share(vertex, *lower) <= share(vertex, wanted));
        (least..wanted).rev().take_while(is_as_good).last().unwrap_or(wanted)
    }

    pub(crate) fn set(&self, parallelism: &mut [u32], value: u32) {
        self.members.iter().for_each(|member| parallelism[*member] = value);
    }
}
