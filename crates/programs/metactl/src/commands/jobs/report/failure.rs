//! Presents the cause of a failure as text.

use std::io;

use ctl_client::{client::Report, show};
use records::record::{Exit, ExitClass, JobState, RunResult};

use super::fields::print_indented;

/// Why a job or an attempt ended.
pub(crate) struct Cause {
    /// The class and the exit code or signal, such as `MAIN_FAILED, exit code 3`.
    pub headline: String,
    /// The message, which is usually the end of stderr.
    pub text: String,
}

impl Cause {
    /// Converts the stored form.
    pub(crate) fn of(exit: &Exit) -> Self {
        let parts = [
            exit.class.clone(),
            exit.code.map(|code| format!("exit code {code}")),
            exit.signal.map(|signal| format!("killed by signal {signal}")),
        ];
        Self { headline: parts.into_iter().flatten().collect::<Vec<_>>().join(", "), text: exit.text.clone() }
    }

    /// Prints the cause as the field `name`, with its message below.
    pub(crate) fn print(&self, name: &str) -> io::Result<()> {
        show::line(format!("{name}: {}", show::one_line(&self.headline)).trim_end())?;
        print_indented(self.text.lines())
    }

    /// Returns why the job or its main() failed. A cancellation is not a failure.
    pub(crate) fn of_report(report: &Report) -> Option<Self> {
        if let Some(job) = report.job.as_ref().map(|job| &job.job) {
            let exit = job.exit.as_ref().filter(|_| job.state == JobState::Failed);
            return exit.or_else(|| job.main_failure()).map(Self::of);
        }
        match report.result()? {
            RunResult::FailureCause(cause) if ExitClass::parse(&cause.class) != Some(ExitClass::Canceled) => {
                Some(Self { headline: cause.class.clone(), text: cause.stack_trace.clone() })
            }
            RunResult::FailureCause(_) | RunResult::Jobid(_) => None,
        }
    }
}
