//! Rescales a job of the adaptive scheduler in place.
//!
//! Flink's REST API does not say which operators have a parallelism of their own. The plugin's `ParallelismMarks` adds
//! that to their descriptions, which are stored with the job and are part of its plan.

use std::collections::BTreeMap;

use http::Method;
use serde_json::{Value, json};

use super::{Cluster, ClusterError};

/// Marks an operator that has the run's parallelism.
const FOLLOWS_RUN: &str = "[parallelism of the run]";
/// Marks an operator that has its own. A vertex whose chain has, or may have, both kinds has both marks.
const OWN: &str = "[own parallelism]";

impl Cluster {
    /// Asks the adaptive scheduler to run every vertex that has no parallelism of its own with this one, or with its
    /// maximum. Returns true if the job runs with it.
    pub async fn rescale(&self, job: &str, parallelism: u32) -> Result<bool, ClusterError> {
        let (details, path) =
            (self.get(&format!("/jobs/{job}")).await?, format!("/jobs/{job}/resource-requirements"));
        let current = self.get(&path).await?;
        let Some((wanted, is_reached)) = requirements(&details, &current, parallelism) else {
            return Ok(false);
        };
        // Each update restarts the scheduler's delays.
        if current != wanted {
            self.send_any(Method::PUT, &path, Some(&wanted)).await?;
        }
        Ok(is_reached)
    }

    /// True if [`Self::rescale`] gives every operator the parallelism that it would get in a new job. `None` until the
    /// job has a plan.
    #[doc(hidden)]
    pub async fn can_rescale(&self, job: &str) -> Result<Option<bool>, ClusterError> {
        Ok(is_scalable(&self.get(&format!("/jobs/{job}")).await?))
    }

    /// Returns the parallelism that the adaptive scheduler aims at, by the id of the vertex. Other schedulers reject this.
    #[doc(hidden)]
    pub async fn parallelism_bounds(&self, job: &str) -> Result<BTreeMap<String, u32>, ClusterError> {
        let all = self.get(&format!("/jobs/{job}/resource-requirements")).await?;
        let upper = |(id, bounds): (&String, &Value)| {
            Some((id.clone(), bounds["parallelism"]["upperBound"].as_u64()?.try_into().ok()?))
        };
        Ok(all.as_object().into_iter().flatten().filter_map(upper).collect())
    }

    /// Replaces the result of [`Self::parallelism_bounds`]. It must have every vertex.
    #[doc(hidden)]
    pub async fn set_parallelism_bounds(
        &self,
        job: &str,
        upper: &BTreeMap<String, u32>,
    ) -> Result<(), ClusterError> {
        let all =
            Value::Object(upper.iter().map(|(id, upper)| (id.clone(), bounds((*upper).into()))).collect());
        self.send_any(Method::PUT, &format!("/jobs/{job}/resource-requirements"), Some(&all)).await.map(drop)
    }
}

/// The lower bound stays at 1, so that missing slots cannot fail the job.
fn bounds(upper: u64) -> Value {
    json!({ "parallelism": { "lowerBound": 1, "upperBound": upper } })
}

/// True if the program has set the parallelism of a node of a job's plan. `None` if the node has no mark.
#[doc(hidden)]
pub fn has_own_parallelism(node: &Value) -> Option<bool> {
    (has_mark(node, OWN) || has_mark(node, FOLLOWS_RUN)).then(|| has_mark(node, OWN))
}

/// Returns the vertices of the job's plan. The adaptive scheduler has none while the job waits for slots.
fn plan(details: &Value) -> Option<&Vec<Value>> {
    details["plan"]["nodes"].as_array().filter(|nodes| !nodes.is_empty())
}

fn has_mark(node: &Value, mark: &str) -> bool {
    node["description"].as_str().is_some_and(|text| text.contains(mark))
}

/// Only a new job can split a chain. If no vertex follows the run, main() may derive their parallelism from the run's.
fn is_scalable(details: &Value) -> Option<bool> {
    let mut following = plan(details)?.iter().filter(|node| has_mark(node, FOLLOWS_RUN)).peekable();
    Some(following.peek().is_some() && following.all(|node| !has_mark(node, OWN)))
}

/// Returns the job's resource requirements for a parallelism, and whether it runs with that.
fn requirements(details: &Value, current: &Value, parallelism: u32) -> Option<(Value, bool)> {
    let (nodes, mut wanted) = (plan(details)?, current.as_object()?.clone());
    let mut is_reached = details["state"] == "RUNNING";
    for vertex in details["vertices"].as_array()? {
        if nodes.iter().any(|node| node["id"] == vertex["id"] && has_mark(node, OWN)) {
            continue;
        }
        let bound = vertex["maxParallelism"].as_u64().unwrap_or(u64::MAX).min(parallelism.into());
        is_reached &= vertex["parallelism"] == bound;
        wanted.insert(vertex["id"].as_str()?.to_owned(), bounds(bound));
    }
    Some((Value::Object(wanted), is_reached))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A running job whose vertices have these descriptions, the parallelism 2, and a maximum of 4.
    fn job(descriptions: &[&str]) -> Value {
        let vertex = |(id, text): (usize, &&str)| json!({ "id": id.to_string(), "description": text, "parallelism": 2, "maxParallelism": 4 });
        let vertices: Vec<Value> = descriptions.iter().enumerate().map(vertex).collect();
        json!({ "state": "RUNNING", "vertices": vertices, "plan": { "nodes": vertices } })
    }

    #[test]
    fn a_vertex_keeps_its_own_parallelism() {
        let bounds = |upper: u32| json!({ "parallelism": { "lowerBound": 1, "upperBound": upper } });
        let current = json!({ "0": bounds(2), "1": bounds(2) });
        for (parallelism, bound, is_reached) in [(1, 1, false), (2, 2, true), (9, 4, false)] {
            let wanted = json!({ "0": bounds(bound), "1": bounds(2) });
            let found = requirements(&job(&[FOLLOWS_RUN, OWN]), &current, parallelism);
            assert_eq!(found, Some((wanted, is_reached)));
        }
        assert_eq!(requirements(&job(&[]), &current, 3), None);
    }

    #[test]
    fn a_mixed_chain_or_a_job_without_a_scalable_vertex_needs_an_upgrade() {
        let mixed = format!("map {FOLLOWS_RUN}<br/>+- sink {OWN}");
        assert_eq!(is_scalable(&job(&[FOLLOWS_RUN, OWN])), Some(true));
        for descriptions in [&[FOLLOWS_RUN, &mixed][..], &[OWN], &["from an earlier plugin"]] {
            assert_eq!(is_scalable(&job(descriptions)), Some(false), "{descriptions:?}");
        }
        assert_eq!(is_scalable(&job(&[])), None);
    }
}
