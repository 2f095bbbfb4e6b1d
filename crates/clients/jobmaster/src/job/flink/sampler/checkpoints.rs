//! Reads a job's checkpoint statistics for its samples.

use flink_api::cluster::{ClusterError, required};
use flink_api::responses::{Acknowledgements, CheckpointStatistics, Completion};
use records::JobId;
use records::progress::{CheckpointReading, Reading};
use records::record::Job;

use crate::engine::flink::Flink;
use crate::job::flink::report;

const BACKLOG_INTERVAL_KEY: &str = "execution.checkpointing.interval-during-backlog";

/// Reads the settings once, and then the statistics.
pub(super) struct CheckpointReader {
    job: Job,
    settings: Option<CheckpointReading>,
    /// The latest completed checkpoint, and the number of failed ones when it was first seen.
    progress: Option<(Option<u64>, Option<u64>)>,
    /// True if a checkpoint has failed since then.
    pub has_new_failures: bool,
}

impl CheckpointReader {
    pub(crate) fn new(job: Job) -> Self {
        Self { job, settings: None, progress: None, has_new_failures: false }
    }

    pub(crate) async fn read(
        &mut self,
        flink: &Flink,
        id: &JobId,
    ) -> Result<CheckpointReading, ClusterError> {
        let settings = match &self.settings {
            Some(settings) => settings.clone(),
            None => {
                let Some(config) = flink.cluster.checkpoint_config(id.as_str()).await? else {
                    return Ok(CheckpointReading::default());
                };
                let interval_ms = required(config.interval_ms(), "checkpoint interval")?;
                let in_backlog = report::configured(flink, &self.job, &[BACKLOG_INTERVAL_KEY]).await?;
                let backlog_ms = in_backlog.first().and_then(|value| syntax::duration::flink_millis(value));
                let settings = CheckpointReading {
                    interval_ms: if interval_ms == 0 {
                        0
                    } else {
                        interval_ms.max(backlog_ms.unwrap_or(interval_ms))
                    },
                    pauses_in_backlog: backlog_ms == Some(0),
                    min_pause_ms: required(config.min_pause, "pause between checkpoints")?,
                    timeout_ms: required(config.timeout, "checkpoint timeout")?,
                    cache_ms: report::cache_time(flink, &self.job).await?.as_millis() as u64,
                    ..CheckpointReading::default()
                };
                self.settings.insert(settings).clone()
            }
        };
        if settings.interval_ms == 0 {
            return Ok(settings);
        }
        let statistics = required(flink.cluster.checkpoint_statistics(id.as_str()).await?, "checkpoints")?;
        let reading = with_statistics(settings, statistics);
        self.progress.take_if(|(latest_id, _)| *latest_id != reading.latest_id);
        self.has_new_failures =
            reading.failed > self.progress.get_or_insert((reading.latest_id, reading.failed)).1;
        Ok(reading)
    }
}

fn with_statistics(settings: CheckpointReading, statistics: CheckpointStatistics) -> CheckpointReading {
    let CheckpointStatistics { counts, latest, history, .. } = statistics;
    let entries = |status| history.iter().filter(move |entry| entry.status == Some(status));
    let checkpoints = |status| entries(status).filter(|entry| !entry.is_savepoint);
    let completed = latest.completed.unwrap_or_default();
    let durations =
        checkpoints(Completion::Completed).chain([&completed]).filter_map(|entry| entry.end_to_end_duration);
    CheckpointReading {
        latest_id: completed.id,
        completed_at_ms: completed.latest_ack_timestamp,
        size_bytes: completed.state_size,
        duration_ms: completed.end_to_end_duration,
        // Flink subtracts two dates, so a longer duration is a step of its clock.
        longest_ms: durations.fold(0, u64::max).min(settings.timeout_ms),
        failed: counts.failed,
        in_progress: checkpoints(Completion::InProgress).filter_map(|entry| entry.id).min(),
        is_taking_savepoint: entries(Completion::InProgress).any(|entry| entry.is_savepoint),
        has_failed_stop: entries(Completion::Failed).any(|entry| entry.stops() && entry.id > completed.id),
        failure: latest
            .failed
            .filter(|failed| failed.id > completed.id)
            .and_then(|failed| failed.failure_message),
        ..settings
    }
}

/// Names the vertex that holds up the checkpoint in progress: the bottleneck, or else the first that has not acknowledged it.
pub(super) async fn waiting_for(
    flink: &Flink,
    id: &JobId,
    reading: &Reading,
    bottleneck: Option<&str>,
) -> Option<String> {
    let checkpoint = reading.checkpoints.in_progress?;
    let details = flink.cluster.checkpoint_details(id.as_str(), checkpoint).await.ok()?;
    let mut waiting = reading
        .vertices
        .iter()
        .filter(|vertex| details.tasks.get(&vertex.id).is_some_and(Acknowledgements::are_missing));
    let vertex =
        waiting.clone().find(|vertex| Some(vertex.id.as_str()) == bottleneck).or_else(|| waiting.next());
    // Once every task has acknowledged it, the JobManager writes its metadata.
    let subject = vertex.map_or("the checkpoint storage", |vertex| &vertex.name);
    Some(format!("checkpoint {checkpoint} is waiting for {subject}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_step_during_a_checkpoint_does_not_suspend_the_stall_timeout() {
        let response =
            serde_json::json!({ "latest": { "completed": { "id": 1, "end_to_end_duration": 86_400_000 } } });
        let settings = CheckpointReading { timeout_ms: 600_000, ..CheckpointReading::default() };
        assert_eq!(with_statistics(settings, serde_json::from_value(response).unwrap()).longest_ms, 600_000);
    }
}
