//! Implements `metactl backup schedule`: saves a backup at an interval, and deletes the oldest.
//!
//! The directory is its only state. After a restart, the newest scheduled backup determines the time of the last
//! success and when the next backup is due.

use std::{net::SocketAddr, path::Path, sync::Arc, time::Duration};

use clap::Args;
use process_kit::{Shutdown, shutdown::GRACE};
use tokio::time::{Instant, sleep_until};

use super::{
    directory::{self, Writer},
    format::{Index, create_dirs},
    metrics::BackupMetrics,
    save::Save,
};
use crate::{
    cli::{Globals, duration},
    exit::{CommandResult, Failure, OK},
    show,
};

const ABOUT: &str = "\
Runs in the foreground until SIGTERM or SIGINT. A failed backup is logged, counted, and retried within a minute.
Retention deletes only older backups of the same cluster that a schedule wrote, and only after a new one is complete.";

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
    /// Number of scheduled backups to keep; at least 1.
    #[arg(long, default_value_t = 24, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    keep: u32,
    /// Serve /metrics, /livez and /readyz on this address, over plain HTTP and without a credential.
    #[arg(long, value_name = "IP:PORT")]
    listen_metrics: Option<SocketAddr>,
}

fn interval(text: &str) -> Result<Duration, String> {
    let parsed = duration(text)?;
    if parsed < MIN_INTERVAL { Err(format!("the minimum is {MIN_INTERVAL:?}")) } else { Ok(parsed) }
}

impl Schedule {
    pub async fn run(self, globals: &Globals) -> CommandResult {
        let shutdown = Shutdown::on_signals(GRACE)?;
        create_dirs(&self.save.directory)?;
        let metrics = BackupMetrics::new(self.every);
        let mut due = Instant::now();
        if let Some(last) = last_success(&self.save.directory)? {
            metrics.succeeded(&last);
            let age = Duration::from_millis(show::now_ms().saturating_sub(last.created_ms));
            due += self.every.saturating_sub(age);
        }
        if let Some(address) = self.listen_metrics {
            log(&format!("serving metrics at http://{}/metrics", metrics.serve(address)?));
        }
        let wait = due.saturating_duration_since(Instant::now());
        log(&format!("the next backup starts in {}", show::span(wait.as_secs() * 1000)));
        tokio::select! {
            () = Box::pin(self.repeat(globals, &metrics, due)) => {}
            () = shutdown.begun() => {}
        }
        Ok(OK)
    }

    async fn repeat(&self, globals: &Globals, metrics: &BackupMetrics, mut due: Instant) {
        loop {
            sleep_until(due).await;
            due = Instant::now() + self.every;
            // A new client uses renewed certificates.
            let globals = Globals { rest: Arc::default(), ..globals.clone() };
            if let Err(failure) = self.save_and_expire(&globals, metrics).await {
                metrics.failed();
                let delay = self.every.min(RETRY_DELAY);
                due = Instant::now() + delay;
                log(&format!("backup failed; retrying in {delay:?}: {failure}"));
            }
        }
    }

    async fn save_and_expire(&self, globals: &Globals, metrics: &BackupMetrics) -> Result<(), Failure> {
        let writer = Writer::lock(&self.save.directory)?;
        let (path, index) = self.save.save(globals, &writer, true).await?;
        metrics.succeeded(&index);
        // A closed stdout must not stop the backups.
        let _ = index.print(globals, &path, "saved");
        match writer.expire(&index, self.keep as usize) {
            Ok(expired) => expired.iter().for_each(|path| log(&format!("deleted {}", path.display()))),
            // An early retry would add backups while none can be deleted.
            Err(failure) => {
                metrics.failed();
                log(&format!("failed to delete an expired backup: {failure}"));
            }
        }
        Ok(())
    }
}

/// Returns the newest scheduled backup. One from the future is ignored: it would delay backups and hide their absence.
fn last_success(directory: &Path) -> Result<Option<Index>, Failure> {
    let now_ms = show::now_ms();
    let mut indexes = directory::entries(directory)?.filter_map(|entry| entry.index.ok());
    Ok(indexes.rfind(|index| index.scheduled && index.created_ms <= now_ms))
}

fn log(text: &str) {
    show::Progress::new().line(format!("{} {}", show::time(show::now_ms()), show::one_line(text)));
}
