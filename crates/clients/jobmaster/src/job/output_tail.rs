//! Reads the end of a failed attempt's output, which is stored with the attempt's end.

use std::io;
use std::path::Path;
use std::time::Duration;

use client_runtime::blocking::blocking;
use job_guard::logs;
use kv_types::Revision;
use records::JobId;
use records::record::{OutputTail, StreamTail};
use tokio::time::timeout;

use crate::supervisor::work_dir::attempts_of;

/// The longest time by which a slow disk delays the end of a job.
const READ_WAIT: Duration = Duration::from_secs(5);

/// Returns the end of the output of this epoch's attempt, or `None` if there was no attempt or the read fails.
pub(super) async fn read(jobs_dir: &Path, job: &JobId, epoch: Revision) -> Option<OutputTail> {
    let job_dir = jobs_dir.join(job.as_str());
    let read = timeout(READ_WAIT, blocking(move || of_epoch(&job_dir, epoch))).await;
    read.unwrap_or_else(|elapsed| Err(elapsed.into())).unwrap_or_else(|error| {
        tracing::warn!(%job, %error, "failed to read the end of the attempt's output; not storing it");
        None
    })
}

fn of_epoch(job_dir: &Path, epoch: Revision) -> io::Result<Option<OutputTail>> {
    let mut attempts = attempts_of(job_dir).into_iter().map(|(_, dir)| dir);
    let Some(dir) = attempts.rfind(|dir| dir.read_spec().is_ok_and(|spec| spec.epoch == epoch)) else {
        return Ok(None);
    };
    Ok(Some(OutputTail::new(epoch, tail(dir.path(), "stdout")?, tail(dir.path(), "stderr")?)))
}

fn tail(dir: &Path, stream: &str) -> io::Result<StreamTail> {
    // One more byte tells whether the tail starts with a line.
    const MAX: usize = StreamTail::MAX_BYTES + 1;
    let mut chunk = logs::read(dir, stream, -(MAX as i64), MAX)?;
    let stop = chunk.offset + chunk.bytes.len() as u64;
    if stop < chunk.end {
        // Under a small output limit, the dropped middle of the stream lies within its last bytes.
        chunk = logs::read(dir, stream, stop as i64, MAX)?;
    }
    Ok(StreamTail::new(whole_lines(&chunk.bytes), chunk.offset + chunk.bytes.len() as u64))
}

/// Drops the line that the size limit has cut, unless it is so long that it may be all there is to read.
fn whole_lines(bytes: &[u8]) -> &[u8] {
    let cut_line =
        if bytes.len() > StreamTail::MAX_BYTES { &bytes[..StreamTail::MAX_BYTES / 4] } else { &[] };
    &bytes[cut_line.iter().position(|byte| *byte == b'\n').map_or(0, |at| at + 1)..]
}
