//! Feeds the autoscaler with the readings of a job, and adds its outcome to the samples.

use client_runtime::now_ms;
use cluster_clock::monotonic_ms;
use flink_api::cluster::Cluster;
use records::progress::{Reading, Sample};
use records::record::Job;
use records::scaling::{Autoscaler, Conditions, fixed_operators, slots};

use crate::job::flink::rescale::Measurement;

/// The pauses of the concurrent collectors, whose total also has the cycles that run beside the job.
/// Each needs its own request, because Flink returns no metric at all if one of those requested does not exist.
const PAUSES: [&[&str]; 3] =
    [&["ZGC_Pauses"], &["ZGC_Minor_Pauses", "ZGC_Major_Pauses"], &["Shenandoah_Pauses"]];
/// Below this share of the time, the total is as good as the pauses.
const NEGLIGIBLE: f64 = 0.01;
/// Keeps the request within Flink's limit on a URL.
const MAX_NAMED_TASK_MANAGERS: usize = 30;

/// Returns the highest share of the time that garbage collection pauses a TaskManager. `among` names the job's, on a
/// cluster that it shares.
pub(super) async fn garbage_collection(cluster: &Cluster, among: Option<&[String]>) -> Option<f64> {
    let among = among.map(|ids| &ids[..ids.len().min(MAX_NAMED_TASK_MANAGERS)]);
    let total = collection_share(cluster, &["All"], among).await?;
    if total >= NEGLIGIBLE {
        for collectors in PAUSES {
            if let Some(paused) = collection_share(cluster, collectors, among).await {
                return Some(paused);
            }
        }
    }
    Some(total)
}

async fn collection_share(cluster: &Cluster, collectors: &[&str], among: Option<&[String]>) -> Option<f64> {
    let metric = |name: &&str| format!("Status.JVM.GarbageCollector.{name}.TimeMsPerSecond");
    let metrics = Vec::from_iter(collectors.iter().map(metric)).join(",");
    Some(cluster.task_manager_maximum(&metrics, among).await.ok()?? / 1000.0)
}

/// Runs the autoscaler if the job has one, and completes the sample.
pub(super) fn measure(
    autoscaler: &mut Autoscaler,
    job: Option<&Job>,
    reading: &Reading,
    sample: &mut Sample,
) -> Measurement {
    let parallelism: Vec<_> = reading.vertices.iter().map(|vertex| vertex.parallelism).collect();
    sample.totals.slots = reading.is_running.then(|| slots(&reading.vertices, &parallelism));
    let (job, scaling) = job.map(|job| (job, &job.scaling))?;
    let Some(policy) = &scaling.policy else {
        *autoscaler = Autoscaler::default();
        return None;
    };
    let each = job.application().and_then(|application| application.task_manager.slots.try_into().ok());
    let conditions = Conditions {
        policy,
        fixed: &scaling
            .fixed
            .clone()
            .unwrap_or_else(|| fixed_operators(&reading.vertices, job.spec.parallelism)),
        baselines: &scaling.baselines,
        slots_per_step: each.unwrap_or(1),
        now_ms: now_ms(),
    };
    // On this clock, a step of Flink's clocks fills no window. It shows as a gap in the busy times, which begins a new one.
    let timed = Reading { now_ms: monotonic_ms(), ..reading.clone() };
    let Some(outcome) = autoscaler.observe(&timed, conditions) else {
        sample.autoscaler =
            Some(format!("waiting for {} of metrics without a restart or a gap", policy.window));
        return None;
    };
    sample.totals.needed_slots = Some(slots(&reading.vertices, &outcome.needed));
    for (operator, needed) in sample.operators.iter_mut().zip(&outcome.needed) {
        operator.needed_parallelism = Some(*needed);
    }
    let proposed = outcome.proposal.as_ref().map(|proposal| proposal.reason());
    sample.autoscaler =
        Some(proposed.or(outcome.limit.clone()).unwrap_or_else(|| "no rescale is due".into()));
    Some((parallelism, outcome))
}

#[cfg(test)]
mod tests {
    use records::progress::{Meter, VertexReading};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_step_of_flinks_clocks_fills_no_window() {
        let program = json!({ "unit": records::PackageId::new("p", "1").unwrap(), "op": "op" });
        let job: Job = serde_json::from_value(json!({
            "trigger": "t", "state": "RUNNING", "admitted_at_ms": 0, "scaling": { "policy": { "max-parallelism": 8 } },
            "spec": { "name": "Main", "program": program, "jar_file": "a.jar", "parallelism": 2 },
        }))
        .unwrap();
        let mut autoscaler = Autoscaler::default();
        for now_ms in [1000, 3_600_000] {
            // Flink counts all time that a task has not waited as busy.
            let busy_ms = now_ms as f64;
            let vertex = VertexReading {
                parallelism: 1,
                max_parallelism: 128,
                running_subtasks: 1,
                records_read: Some(busy_ms.sqrt()),
                records_written: Some(0.0),
                busy_ms: Some(busy_ms),
                idle_ms: Some(0.0),
                backpressured_ms: Some(0.0),
                subtask_times: vec![(busy_ms, busy_ms)],
                ..VertexReading::default()
            };
            let reading = Reading { now_ms, is_running: true, vertices: vec![vertex], ..Reading::default() };
            let mut sample = Meter::default().measure(&reading, 0);
            assert_eq!(measure(&mut autoscaler, Some(&job), &reading, &mut sample), None);
            assert!(sample.autoscaler.is_some_and(|status| status.starts_with("waiting for")));
        }
    }
}
