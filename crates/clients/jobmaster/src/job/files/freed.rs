//! Remembers whose output was deleted to free disk space, so that a request for it can say why it is gone.
//!
//! `<work-dir>/freed` has a job's id on each line. When it is full, it replaces `freed.old`. An attempt that has lost only
//! a part of its working directory has the empty file `trimmed`.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::path::Path;

use job_guard::spec::AttemptDir;
use records::JobId;

const CURRENT: &str = "freed";
const OLD: &str = "freed.old";
const TRIMMED: &str = "trimmed";
/// About 127,000 ids.
const MAX_BYTES: u64 = 4 << 20;

pub(super) fn remember(jobs_dir: &Path, jobs: &[JobId]) -> io::Result<()> {
    let path = jobs_dir.with_file_name(CURRENT);
    if path.metadata().is_ok_and(|file| file.len() >= MAX_BYTES) {
        fs::rename(&path, jobs_dir.with_file_name(OLD))?;
    }
    // The line break comes first, because a full disk may have cut the last line.
    let lines = String::from_iter(jobs.iter().flat_map(|job| ["\n", job.as_str()]));
    File::options().create(true).append(true).open(path)?.write_all(lines.as_bytes())
}

pub(crate) fn contains(jobs_dir: &Path, job: &JobId) -> bool {
    let files = [CURRENT, OLD].into_iter().flat_map(|name| File::open(jobs_dir.with_file_name(name)));
    let mut lines = files.flat_map(|file| BufReader::new(file).split(b'\n').map_while(Result::ok));
    lines.any(|line| line == job.as_str().as_bytes())
}

pub(super) fn note_trimmed(dir: &AttemptDir) -> io::Result<()> {
    File::create(dir.path().join(TRIMMED)).map(drop)
}

pub(crate) fn is_trimmed(dir: &AttemptDir) -> bool {
    dir.path().join(TRIMMED).exists()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_is_bounded_and_forgets_the_oldest_jobs() {
        let work = tempfile::tempdir().unwrap();
        let jobs_dir = work.path().join("jobs");
        let [oldest, older, newest] = [1, 2, 3].map(JobId::from_random);
        assert!(!contains(&jobs_dir, &oldest));
        for job in [&oldest, &older] {
            remember(&jobs_dir, std::slice::from_ref(job)).unwrap();
            remember(&jobs_dir, &vec![JobId::from_random(9); MAX_BYTES as usize / 33]).unwrap();
        }
        remember(&jobs_dir, std::slice::from_ref(&newest)).unwrap();
        assert_eq!([oldest, older, newest].map(|job| contains(&jobs_dir, &job)), [false, true, true]);
    }
}
