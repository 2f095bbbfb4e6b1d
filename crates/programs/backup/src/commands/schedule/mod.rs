//! Implements `metactl backup schedule`: saves a backup at an interval, and deletes the oldest.
//!
//! The directory is its only state. After a restart, the newest scheduled backup determines the time of the last
//! success and when the next backup is due.

mod metrics;

use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use clap::Args;
use ctl_client::{
    cli::{Globals, duration},
    exit::{CommandResult, Failure, OK},
    show,
};
use server_runtime::{Shutdown, shutdown::GRACE};
use tokio::time::{Instant, sleep_until};

use self::metrics::BackupMetrics;
use super::save::Save;
use crate::{
    catalog,
    format::Index,
    retention::Retention,
    storage::{Location, local::create_dirs},
    writer::Writer,
};

const ABOUT: &str = "\
Runs in the foreground until SIGTERM or SIGINT. A failed backup is logged, counted, and retried within a minute.
Retention deletes only older backups of the same cluster that a schedule wrote, and only after a new one is complete.";

const EXPIRY_FAILED: &str = "failed to delete an expired backup";
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// The delay after a failure, unless the interval is shorter.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// The flags of `backup schedule`.
#[derive(Debug, Args)]
#[command(after_help = ABOUT)]
pub struct Schedule {
    #[command(flatten)]
    save: Save,
    /// Time between the starts of two backups; at least 1s.
    #[arg(long, default_value = "1h", value_name = "TIME", value_parser = interval)]
    every: Duration,
    #[command(flatten)]
    retention: Retention,
    /// Save one backup, delete the expired ones and exit, as under a systemd timer.
    #[arg(long, conflicts_with = "listen_metrics")]
    once: bool,
    /// After each backup, write the metrics to this file, for the textfile collector of Prometheus's node exporter.
    #[arg(long, value_name = "FILE")]
    metrics_file: Option<PathBuf>,
    /// Serve /metrics, /livez and /readyz on this address, over plain HTTP and without a credential.
    #[arg(long, value_name = "IP:PORT")]
    listen_metrics: Option<SocketAddr>,
}

fn interval(text: &str) -> Result<Duration, String> {
    let parsed = duration(text)?;
    if parsed < MIN_INTERVAL { Err(format!("the minimum is {MIN_INTERVAL:?}")) } else { Ok(parsed) }
}

impl Schedule {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let shutdown = Shutdown::on_signals(GRACE)?;
        server_runtime::service::reload_on_hangup()?;
        let (location, _) = self.save.target.load(&shutdown)?;
        if location.in_bucket().is_none() {
            create_dirs(location.as_ref())?;
        }
        let metrics = BackupMetrics::new(self.every);
        shutdown.token().run_until_cancelled(Box::pin(globals.client().sync_clock())).await;
        let mut due = Instant::now();
        let last = match last_success(&location) {
            // An outage of S3 must show in the metrics as failed backups, not end the schedule.
            Err(failure) if location.in_bucket().is_some() => {
                log(&format!("failed to find the newest backup: {failure}"));
                None
            }
            last => last?,
        };
        if let Some((last, age)) = last {
            metrics.succeeded(&last);
            due += self.every.saturating_sub(age);
        }
        if self.once {
            let round = shutdown
                .token()
                .run_until_cancelled_owned(Box::pin(self.round(globals, &shutdown, &metrics)));
            return match round.await.unwrap_or_else(|| Err(Failure::failed("interrupted")))? {
                Ok(()) => Ok(OK),
                Err(failure) => Err(failure.with_context(EXPIRY_FAILED)),
            };
        }
        if let Some(address) = self.listen_metrics {
            log(&format!("serving metrics at http://{}/metrics", metrics.serve(address)?));
        }
        let wait = due.saturating_duration_since(Instant::now());
        log(&format!("the next backup starts in {}", show::span(wait.as_secs() * 1000)));
        tokio::select! {
            () = Box::pin(self.repeat(globals, &shutdown, &metrics, due)) => {}
            () = shutdown.begun() => {}
        }
        Ok(OK)
    }

    async fn repeat(
        &self,
        globals: &Globals,
        shutdown: &Shutdown,
        metrics: &BackupMetrics,
        mut due: Instant,
    ) {
        loop {
            sleep_until(due).await;
            due = Instant::now() + self.every;
            match self.round(globals, shutdown, metrics).await {
                Ok(Ok(())) => {}
                // An early retry would add backups while none can be deleted.
                Ok(Err(failure)) => log(&format!("{EXPIRY_FAILED}: {failure}")),
                Err(failure) => {
                    let delay = self.every.min(RETRY_DELAY);
                    due = Instant::now() + delay;
                    log(&format!("backup failed; retrying in {delay:?}: {failure}"));
                }
            }
        }
    }

    /// Saves a backup, and records the outcome. The inner result is that of deleting the expired ones.
    async fn round(
        &self,
        globals: &Globals,
        shutdown: &Shutdown,
        metrics: &BackupMetrics,
    ) -> Result<Result<(), Failure>, Failure> {
        let outcome = async {
            // New clients use renewed certificates, and rotated keys of S3 and of the recipients.
            let globals = Globals { pool: Arc::default(), ..globals.clone() };
            let (location, recipients) = self.save.target.load(shutdown)?;
            let mut writer = Writer::open(&location, recipients)?;
            let (path, index) = self.save.save(&globals, &mut writer, true).await?;
            metrics.succeeded(&index);
            // A closed stdout must not stop the backups.
            let _ = index.print(&globals, &path, "saved");
            Ok(writer.expire(&index, self.retention).and_then(|expired| {
                expired.iter().for_each(|backup| log(&format!("deleted {backup}")));
                writer.sweep()
            }))
        };
        let outcome = outcome.await;
        if !matches!(outcome, Ok(Ok(()))) {
            metrics.failed();
        }
        if let Some(Err(failure)) = self.metrics_file.as_deref().map(|path| metrics.write(path)) {
            let failure = failure.with_context("failed to write the metrics");
            // Without the file no alert fires, so the unit must fail.
            if self.once && outcome.is_ok() {
                return Err(failure);
            }
            log(&failure.to_string());
        }
        outcome
    }
}

/// Returns the newest scheduled backup and its age. One with a date in the future does not count: it would delay backups
/// and hide their absence.
fn last_success(directory: &Location) -> Result<Option<(Index, Duration)>, Failure> {
    let (newest, now_ms) =
        (catalog::newest_of_each_cluster(directory, |index| index.scheduled)?, show::now_ms());
    let with_age = |index: Index| index.age_ms(now_ms).map(|age_ms| (index, Duration::from_millis(age_ms)));
    Ok(newest.into_iter().filter_map(with_age).min_by_key(|(_, age)| *age))
}

fn log(text: &str) {
    show::Progress::new().line(format!("{} {}", show::time(show::now_ms()), show::one_line(text)));
}
