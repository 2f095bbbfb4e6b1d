//! Runs the job guard of the crate `job-guard`, with the mask that hides secrets in a job's output.

use std::ffi::OsString;
use std::process::ExitCode;

use crate::engine::hidden::Hidden;

/// Runs `guard ATTEMPT_DIR DEADLINE_NS`. `args` excludes the program name. The process must be single-threaded.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    job_guard::main(args, |hidden| {
        let mask = Hidden::decode(hidden).mask();
        Box::new(move |pending, has_ended| mask.take(pending, has_ended))
    })
}
