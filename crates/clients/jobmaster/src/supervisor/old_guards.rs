//! Recognizes the job guards of a release that is no longer supported, whose attempts a node kills instead of reattaching.
//!
//! An empty file in the attempt's directory keeps the cause until the job is released, even across a restart of the node.

use std::fs::File;

use job_guard::spec::AttemptDir;
use job_guard::tree;
use records::jobs::is_guard_too_old;
use records::version::OLDEST_SUPPORTED;
use rustix::process::Pid;

const NOTE: &str = "guard-too-old";

/// False if the guard's environment cannot be read, because that must not cost a supported guard its job.
pub(super) fn is_too_old(guard: Pid) -> bool {
    let Some(environment) = tree::environment(guard) else { return false };
    is_guard_too_old(&Vec::from_iter(environment.split('\0')))
}

/// Records why the attempt is killed. Without the note, the job still starts again, as after the loss of its node.
pub(super) fn note(attempt: &AttemptDir) {
    if let Err(error) = File::create(attempt.path().join(NOTE)) {
        tracing::warn!(%error, attempt = %attempt.path().display(), "failed to record why an attempt is killed");
    }
}

/// True if a node has killed this attempt because of its guard's release.
pub(crate) fn has_note(attempt: &AttemptDir) -> bool {
    attempt.path().join(NOTE).exists()
}

/// Returns the cause that the job of such an attempt shows.
pub(crate) fn cause() -> String {
    format!(
        "the upgraded node has killed the attempt, because a release before {OLDEST_SUPPORTED} had started it"
    )
}

#[cfg(test)]
mod tests {
    use job_guard::extras::Extras;
    use records::jobs::GUARD_RELEASE_VARIABLES;

    use super::*;

    /// The next release depends on this variable, and the crates that write and read it do not know each other.
    #[test]
    fn a_guard_is_started_with_its_release() {
        let [name, _] = GUARD_RELEASE_VARIABLES;
        let (_, version) = Extras::default().variables().find(|(key, _)| key == name).unwrap();
        assert_eq!(version, env!("CARGO_PKG_VERSION"));
        assert!(!is_guard_too_old(&[&format!("{name}={version}")]));
    }
}
