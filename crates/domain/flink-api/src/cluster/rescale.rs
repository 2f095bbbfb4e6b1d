//! Rescales a job of the adaptive scheduler in place.
//!
//! Flink's REST API does not say which operators have a parallelism of their own. The plugin's `ParallelismMarks` adds
//! that to their descriptions, which are stored with the job and are part of its plan.
//!
//! A call of `env.setParallelism` with the run's own value does not count as an operator's own parallelism. A
//! chain can only be rescaled as a whole. If an operator sets the run's value, Flink 1 does not report
//! whether the rest of its chain follows the run. Such a job is upgraded instead, unless that chain has a
//! maximum parallelism of 1.

use std::collections::BTreeMap;

use http::Method;
use serde_json::json;

use super::{Cluster, ClusterError, required};
use crate::responses::{Bounds, JobDetails, JobStatus, PlanNode, ResourceRequirements, VertexRequirements};

/// Marks an operator that has the run's parallelism.
const FOLLOWS_RUN: &str = "[parallelism of the run]";
/// Marks an operator that has its own. A vertex whose chain has, or may have, both kinds has both marks.
const OWN: &str = "[own parallelism]";

impl Cluster {
    /// Asks the adaptive scheduler to run every vertex that has no parallelism of its own with this one, or with its
    /// maximum. Returns true if the job runs with it.
    pub async fn rescale(&self, job: &str, parallelism: u32) -> Result<bool, ClusterError> {
        let (details, current) = (self.job_details(job).await?, self.requirements(job).await?);
        let Some((wanted, is_reached)) = requirements(&details, &current, parallelism) else {
            return Ok(false);
        };
        // Each update restarts the scheduler's delays.
        if current != wanted {
            self.set_requirements(job, &wanted).await?;
        }
        Ok(is_reached)
    }

    /// True if [`Self::rescale`] gives every operator the parallelism that it would get in a new job. `None` until the
    /// job has a plan.
    pub async fn can_rescale(&self, job: &str) -> Result<Option<bool>, ClusterError> {
        Ok(is_scalable(&self.job_details(job).await?))
    }

    /// Returns the parallelism that the adaptive scheduler aims at, by the id of the vertex. Other schedulers reject this.
    pub async fn parallelism_bounds(&self, job: &str) -> Result<BTreeMap<String, u32>, ClusterError> {
        let all = self.requirements(job).await?.into_iter();
        all.map(|(id, vertex)| Ok((id, required(vertex.parallelism.upper_bound, "upper bound")?))).collect()
    }

    /// Replaces the result of [`Self::parallelism_bounds`]. It must have every vertex.
    pub async fn set_parallelism_bounds(
        &self,
        job: &str,
        upper: &BTreeMap<String, u32>,
    ) -> Result<(), ClusterError> {
        self.set_requirements(job, &upper.iter().map(|(id, upper)| (id.clone(), up_to(*upper))).collect())
            .await
    }

    async fn requirements(&self, job: &str) -> Result<ResourceRequirements, ClusterError> {
        self.read(&format!("/jobs/{job}/resource-requirements")).await
    }

    async fn set_requirements(&self, job: &str, all: &ResourceRequirements) -> Result<(), ClusterError> {
        self.send_any(Method::PUT, &format!("/jobs/{job}/resource-requirements"), Some(&json!(all)))
            .await
            .map(drop)
    }
}

/// The lower bound stays at 1, so that missing slots cannot fail the job.
fn up_to(upper: u32) -> VertexRequirements {
    VertexRequirements { parallelism: Bounds { lower_bound: Some(1), upper_bound: Some(upper) } }
}

impl PlanNode {
    /// True if the program has set its parallelism. `None` if it has no mark.
    pub fn has_own_parallelism(&self) -> Option<bool> {
        (self.has_mark(OWN) || self.has_mark(FOLLOWS_RUN)).then(|| self.has_mark(OWN))
    }

    fn has_mark(&self, mark: &str) -> bool {
        self.description.contains(mark)
    }
}

/// Only a new job can split a chain. If no vertex follows the run, main() may derive their parallelism from the run's.
fn is_scalable(details: &JobDetails) -> Option<bool> {
    let nodes = &details.plan.nodes;
    let mut following = nodes.iter().filter(|node| node.has_mark(FOLLOWS_RUN)).peekable();
    (!nodes.is_empty()).then(|| following.peek().is_some() && following.all(|node| !node.has_mark(OWN)))
}

/// Returns the job's resource requirements for a parallelism, and whether it runs with that. `None` without a plan.
fn requirements(
    details: &JobDetails,
    current: &ResourceRequirements,
    parallelism: u32,
) -> Option<(ResourceRequirements, bool)> {
    if details.plan.nodes.is_empty() {
        return None;
    }
    let (mut wanted, mut is_reached) = (current.clone(), details.state == JobStatus::Running);
    for vertex in &details.vertices {
        if details.plan.node(&vertex.id).is_some_and(|node| node.has_mark(OWN)) {
            continue;
        }
        let bound = vertex.max_parallelism.map_or(parallelism, |max| max.min(parallelism));
        is_reached &= vertex.parallelism == Some(bound);
        wanted.insert(vertex.id.clone(), up_to(bound));
    }
    Some((wanted, is_reached))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A running job whose vertices have these descriptions, the parallelism 2, and a maximum of 4.
    fn job(descriptions: &[&str]) -> JobDetails {
        let vertex = |(id, text): (usize, &&str)| json!({ "id": id.to_string(), "description": text, "parallelism": 2, "maxParallelism": 4 });
        let vertices: Vec<_> = descriptions.iter().enumerate().map(vertex).collect();
        serde_json::from_value(
            json!({ "state": "RUNNING", "vertices": vertices, "plan": { "nodes": vertices } }),
        )
        .unwrap()
    }

    #[test]
    fn a_vertex_keeps_its_own_parallelism() {
        let bounds = |first| BTreeMap::from([("0".into(), up_to(first)), ("1".into(), up_to(2))]);
        let current = bounds(2);
        for (parallelism, bound, is_reached) in [(1, 1, false), (2, 2, true), (9, 4, false)] {
            let wanted = bounds(bound);
            let found = requirements(&job(&[FOLLOWS_RUN, OWN]), &current, parallelism);
            assert_eq!(found, Some((wanted, is_reached)));
        }
        assert_eq!(requirements(&job(&[]), &current, 3), None);
    }

    #[test]
    fn a_mixed_chain_or_a_job_without_a_scalable_vertex_needs_an_upgrade() {
        let mixed = format!("map {FOLLOWS_RUN}<br/>+- sink {OWN}");
        assert_eq!(is_scalable(&job(&[FOLLOWS_RUN, OWN])), Some(true));
        for descriptions in [&[FOLLOWS_RUN, &mixed][..], &[OWN], &["without a mark"]] {
            assert_eq!(is_scalable(&job(descriptions)), Some(false), "{descriptions:?}");
        }
        assert_eq!(is_scalable(&job(&[])), None);
    }
}
