//! Converts the work directory of an earlier release, so that the other modules see only today's layout.
//!
//! | old form | converted | marked by |
//! |---|---|---|
//! | no record of where the directory was used, up to 0.2.0 | when a node locks the directory | the file `origin` |
//! | a merged `job.jar` beside an attempt's output, up to 0.5.0 | in the background, after the start | the file `layout-2` |

use std::fs::{self, File};
use std::io;
use std::path::Path;

use job_guard::tree::MARK;

use super::handover::named_guards;

/// An empty file that marks a directory without merged JARs.
const CONVERTED: &str = "layout-2";

/// Says why a directory without an origin is a copy: one of its running attempts was started at another path.
pub(super) fn copy_without_origin(work_dir: &Path) -> Option<String> {
    named_guards(work_dir).find_map(|guard| {
        let mark = guard.dir.read_spec().ok()?.env.remove(MARK)?;
        (mark != guard.dir.mark()).then(|| format!("its attempt of job {} was started in {mark}", guard.job))
    })
}

/// Converts the directories of attempts, once. Its time depends on their number, so a start must not wait for it.
pub(crate) fn convert_attempts(work_dir: &Path) {
    let marker = work_dir.join(CONVERTED);
    if marker.exists() {
        return;
    }
    if let Err(error) = remove_merged_jars(work_dir).and_then(|()| File::create(marker)) {
        tracing::warn!(%error, "failed to convert the attempts of an earlier release; retrying at the next start");
    }
}

fn remove_merged_jars(work_dir: &Path) -> io::Result<()> {
    let entries = |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten();
    for job in entries(&work_dir.join("jobs")) {
        for attempt in entries(&job.path()) {
            if let Err(error) = fs::remove_file(attempt.path().join("job.jar"))
                && !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
            {
                return Err(error);
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_jars_are_deleted_once() {
        let work_dir = tempfile::tempdir().unwrap();
        let attempt = work_dir.path().join("jobs/job/1");
        fs::create_dir_all(attempt.join("cwd")).unwrap();
        let files = ["job.jar", "stdout", "cwd/job.jar", "../killed-7"].map(|name| attempt.join(name));
        for file in &files {
            fs::write(file, "").unwrap();
        }

        convert_attempts(work_dir.path());
        assert_eq!(files.each_ref().map(|file| file.exists()), [false, true, true, true]);

        fs::write(&files[0], "").unwrap();
        convert_attempts(work_dir.path());
        assert!(files[0].exists(), "a converted directory is not searched again");
    }
}
