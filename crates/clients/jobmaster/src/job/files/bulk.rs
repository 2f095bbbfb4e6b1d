//! Selects what an ended attempt loses first on a low disk: its working and temporary files, except for a few small ones that
//! may say why it has failed, such as a JVM's `hs_err` file.

use std::cmp::Reverse;
use std::io;
use std::path::PathBuf;

use job_guard::logs::keep_end;
use job_guard::remove::{entries_of_job_dir, remove_tree};
use job_guard::spec::AttemptDir;

use super::disk::{ALWAYS_KEPT_BYTES, Space};
use super::freed;
use crate::engine::flink::OUTCOME_REPORTS;
use crate::supervisor::shipping;

/// The largest file that an attempt keeps.
const SMALL_FILE_BYTES: u64 = 1 << 20;
/// The size and the number of all small files that it keeps.
const KEPT_BYTES: u64 = 2 << 20;
const KEPT_FILES: usize = 16;
/// Each stream keeps at least this much of its end, however large the other one is.
const MIN_STREAM_BYTES: u64 = 1 << 20;

/// The files and directories that one attempt can lose.
pub(super) struct Bulk {
    dir: AttemptDir,
    paths: Vec<PathBuf>,
}

impl Bulk {
    /// The attempt must have no process. Its newest small files are kept.
    pub(crate) fn of(dir: &AttemptDir) -> Self {
        let (mut bulk, mut small) = (Vec::new(), Vec::new());
        // A job without a sandbox can replace these with links, which are not followed.
        let parents = [dir.current_dir(), dir.tmp_dir()];
        for entry in parents.iter().flat_map(|parent| entries_of_job_dir(parent)).flatten().flatten() {
            let is_report = OUTCOME_REPORTS.iter().any(|name| entry.file_name() == *name);
            match entry.metadata() {
                Ok(file) if file.is_file() && is_report => {}
                Ok(file) if file.is_file() && file.len() <= SMALL_FILE_BYTES => {
                    small.push((Reverse(file.modified().ok()), file.len(), entry.path()));
                }
                Ok(_) | Err(_) => bulk.push(entry.path()),
            }
        }
        small.sort();
        let mut bytes = 0;
        for (rank, (_, size, path)) in small.into_iter().enumerate() {
            bytes += size;
            if rank >= KEPT_FILES || bytes > KEPT_BYTES {
                bulk.push(path);
            }
        }
        Self { dir: dir.clone(), paths: bulk }
    }

    pub(crate) fn measure(&self) -> Space {
        let mut space = Space::default();
        self.paths.iter().for_each(|path| space += Space::of_tree(path));
        space
    }

    pub(crate) fn delete(&self) -> io::Result<()> {
        let cwd = self.dir.current_dir();
        let needs_note = self.paths.iter().any(|path| path.starts_with(&cwd));
        // A full disk may take the note only after the deletion.
        let lacks_note = needs_note && freed::note_trimmed(&self.dir).is_err();
        self.paths.iter().try_for_each(|path| remove_tree(path))?;
        if lacks_note { freed::note_trimmed(&self.dir) } else { Ok(()) }
    }
}

/// Deletes the output of a job, except for about its newest [`ALWAYS_KEPT_BYTES`]. `attempts` are in ascending order.
pub(super) fn drop_old_output(attempts: &[(u32, AttemptDir)]) -> io::Result<()> {
    let mut left_bytes = ALWAYS_KEPT_BYTES;
    for (_, dir) in attempts.iter().rev() {
        if left_bytes == 0 {
            shipping::remove(dir).and_then(|()| remove_tree(dir.path()))?;
            continue;
        }
        for stream in ["stderr", "stdout"] {
            let kept_bytes = keep_end(dir.path(), stream, left_bytes.max(MIN_STREAM_BYTES))?;
            left_bytes = left_bytes.saturating_sub(kept_bytes);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use job_guard::logs::{self, LogWriter, STREAM_LIMIT_BYTES};

    use super::*;

    #[test]
    fn the_end_of_the_last_attempts_output_stays() {
        let job_dir = tempfile::tempdir().unwrap();
        let attempts = [1, 2].map(|number| (number, AttemptDir::at(job_dir.path().join(number.to_string()))));
        let line = [&[b'x'; 1023][..], b"\n"].concat();
        for (_, dir) in &attempts {
            dir.create().unwrap();
            let mut log = LogWriter::open(dir.path(), "stdout", STREAM_LIMIT_BYTES);
            (0..40).for_each(|_| log.write(&line.repeat(1024)));
        }
        drop_old_output(&attempts).unwrap();
        assert!(!attempts[0].1.path().exists());
        let last = attempts[1].1.path();
        let end = logs::read(last, "stdout", -(16 << 20), usize::MAX).unwrap();
        assert_eq!((end.bytes.len(), end.end), (16 << 20, 40 << 20));
        assert!(Space::of_tree(last).bytes < 26 << 20);
    }
}
