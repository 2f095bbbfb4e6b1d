//! Remembers that an admin has killed an attempt during an outage of the store, so that its owner ends the job as
//! CANCELED instead of releasing it. The note is an empty file beside the job's attempts, and so outlives a restart.

use std::fs::File;
use std::io;
use std::path::Path;

use client_runtime::blocking::blocking;
use job_guard::spec::AttemptDir;
use kv_types::Revision;
use records::JobId;
use records::record::{Exit, ExitClass};

use crate::engine::failure;

fn file_name(epoch: Revision) -> String {
    format!("killed-{epoch}")
}

/// Writes the note. Call it before the attempt is killed.
pub(crate) fn note(attempt: &AttemptDir) -> io::Result<()> {
    let epoch = attempt.read_spec().map_err(io::Error::other)?.epoch;
    File::create(attempt.path().with_file_name(file_name(epoch)))?.sync_all()
}

/// Returns the job's exit, if its attempt of this epoch has a note.
pub(super) async fn exit_of(jobs_dir: &Path, job: &JobId, epoch: Revision) -> Option<Exit> {
    let path = jobs_dir.join(job.as_str()).join(file_name(epoch));
    blocking(move || path.exists())
        .await
        .then(|| failure(ExitClass::Canceled, records::jobs::KILLED_BY_ADMIN))
}
