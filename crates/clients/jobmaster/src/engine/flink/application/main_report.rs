//! Runs an application's main() through the plugin's `Program`, and reads what that reports of its end.

use job_guard::spec::AttemptDir;
use records::record::{Exit, ExitClass, Job, JobState};

use crate::engine::failure;
use crate::engine::flink::conf::Setting;
use crate::engine::flink::report_file::ReportFile;
use crate::engine::flink::script;

/// The entry class that calls the program's own.
pub(super) const WRAPPER_CLASS: &str = "metastore.flink.Program";
const CLASS_KEY: &str = "high-availability.metastore.main.class";
pub(in crate::engine::flink) const REPORT: ReportFile =
    ReportFile { key: "main.report-file", name: "metastore-main-report" };
/// Flink adds PyFlink's JAR to the class path if the entry class is in this package.
const FLINKS_PYTHON_PACKAGE: &str = "org.apache.flink.client.python.";

/// How far main() has come in the current JobManager.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MainReport {
    /// It runs, or has yet to start.
    Running,
    /// It has ended, and the job's own end decides the outcome.
    Returned,
    /// It has cancelled its job, and still runs.
    RunningAfterCancel,
    /// It has cancelled its job, and has returned.
    ReturnedAfterCancel,
    /// It has thrown this stack trace before it had a job, or has lost its connection to the job.
    Threw(String),
    /// It has thrown this stack trace after it had its job, or has submitted a second job.
    Failed(String),
    /// It has called `System.exit`.
    Exited(KnownJob),
    /// The node cannot tell, for this reason.
    Unreadable(String),
}

/// What main() knew of its job when it exited.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KnownJob {
    NotSubmitted,
    Running,
    Finished,
    /// With the stack trace of the failure.
    Failed(String),
    Canceled,
    CanceledByMain,
    /// The submission, or a request for the result, has failed with this stack trace.
    Unknown(String),
}

/// Returns the job's entry class if [`WRAPPER_CLASS`] calls it. A SQL script has reports and several jobs of its own.
pub(crate) fn wrapped_class(job: &Job) -> Option<&str> {
    let class = job.spec.entry_class.as_deref()?;
    // After such a first argument, Flink replaces every entry class by its Python driver.
    let is_python_option = |argument: &String| argument.starts_with("-py") || argument.starts_with("--py");
    let needs_own_class =
        class.starts_with(FLINKS_PYTHON_PACKAGE) || job.spec.args.first().is_some_and(is_python_option);
    (!needs_own_class && !script::is_sql(job)).then_some(class)
}

/// Returns the settings of the plugin's `Program`, which an empty class turns off.
pub(super) fn settings(class: Option<&str>, dir: &AttemptDir) -> [Setting; 2] {
    [(CLASS_KEY.into(), class.unwrap_or_default().into()), REPORT.setting(dir)]
}

impl MainReport {
    /// The secrets in its stack trace are not masked.
    pub(crate) fn read(dir: &AttemptDir) -> Option<Self> {
        match REPORT.try_read(dir) {
            Ok(text) => Self::parse(&text?),
            Err(error) => Some(Self::Unreadable(format!("failed to read how main() has ended: {error}"))),
        }
    }

    /// True if main() has cancelled its job, so that the end of main() decides the run.
    pub(crate) fn has_canceled_job(&self) -> bool {
        matches!(
            self,
            Self::RunningAfterCancel | Self::ReturnedAfterCancel | Self::Exited(KnownJob::CanceledByMain)
        )
    }

    fn parse(text: &str) -> Option<Self> {
        let (status, trace) = text.split_once('\n').unwrap_or((text, ""));
        let has_canceled = trace.trim_end() == "cancelled by main";
        Some(match status {
            "running" if has_canceled => Self::RunningAfterCancel,
            "returned" if has_canceled => Self::ReturnedAfterCancel,
            "exited CANCELED" if has_canceled => Self::Exited(KnownJob::CanceledByMain),
            "running" => Self::Running,
            "returned" => Self::Returned,
            "threw" => Self::Threw(trace.into()),
            "failed" => Self::Failed(trace.into()),
            "exited NONE" => Self::Exited(KnownJob::NotSubmitted),
            "exited RUNNING" => Self::Exited(KnownJob::Running),
            "exited FINISHED" => Self::Exited(KnownJob::Finished),
            "exited FAILED" => Self::Exited(KnownJob::Failed(trace.into())),
            "exited CANCELED" => Self::Exited(KnownJob::Canceled),
            "exited UNKNOWN" => Self::Exited(KnownJob::Unknown(trace.into())),
            _ => return None,
        })
    }
}

impl KnownJob {
    /// Returns the stack trace that explains an exit, if main() has got one from Flink.
    pub(crate) fn trace(&self) -> Option<&str> {
        match self {
            Self::Failed(trace) | Self::Unknown(trace) => Some(trace),
            Self::NotSubmitted | Self::Running | Self::Finished | Self::Canceled | Self::CanceledByMain => {
                None
            }
        }
    }

    /// Returns the outcome of a run whose main() has exited with `code`. `cause` is the summary of [`Self::trace`], or else
    /// the end of the program's error output. The last line that is not indented is the summary of a failure.
    pub(crate) fn outcome(&self, code: i32, cause: &str) -> (JobState, Exit) {
        let details: String = cause.lines().map(|line| format!("\n  {line}")).collect();
        let exited = format!("main() has exited with System.exit({code})");
        let (class, text) = match self {
            Self::Finished | Self::CanceledByMain if code == 0 => {
                return (JobState::Finished, Exit::default());
            }
            Self::Canceled => {
                return (JobState::Canceled, failure(ExitClass::Canceled, "cancelled on the Flink cluster"));
            }
            Self::Failed(_) | Self::Unknown(_) => (ExitClass::MainFailed, format!("{cause}\n  {exited}")),
            Self::Finished => {
                (ExitClass::MainFailed, format!("{exited} after its job had finished{details}"))
            }
            Self::CanceledByMain => {
                (ExitClass::MainFailed, format!("{exited} after it had cancelled its job{details}"))
            }
            Self::NotSubmitted => {
                let class = if code == 0 { ExitClass::NoJob } else { ExitClass::MainFailed };
                (class, format!("{exited} before it submitted a job{details}"))
            }
            Self::Running => (
                ExitClass::MainFailed,
                format!(
                    "{exited} before its job had ended, and that ends the job too: remove the call, or set \
                     execution.attached to true so that execute() waits for the job{details}"
                ),
            ),
        };
        (JobState::Failed, Exit { code: Some(code), ..failure(class, text) })
    }
}

#[cfg(test)]
mod tests {
    use records::record::root_cause;

    use super::*;

    #[test]
    fn only_an_exit_with_0_after_the_job_has_ended_as_main_wanted_is_a_success() {
        for (report, code, state, summary) in [
            ("exited FINISHED\n", 0, JobState::Finished, ""),
            ("exited FINISHED\n", 1, JobState::Failed, "System.exit(1) after its job had finished"),
            ("exited RUNNING\n", 0, JobState::Failed, "execution.attached"),
            ("exited NONE\n", 0, JobState::Failed, "System.exit(0) before it submitted a job"),
            ("exited FAILED\na.B: boom", 0, JobState::Failed, "a.B: boom"),
            ("exited UNKNOWN\na.B: rejected", 0, JobState::Failed, "a.B: rejected"),
            ("exited CANCELED\n", 1, JobState::Canceled, "cancelled"),
            ("exited CANCELED\ncancelled by main", 0, JobState::Finished, ""),
            ("exited CANCELED\ncancelled by main", 1, JobState::Failed, "after it had cancelled its job"),
        ] {
            let Some(MainReport::Exited(job)) = MainReport::parse(report) else { panic!("{report}") };
            let (found, exit) = job.outcome(code, job.trace().unwrap_or("Usage: tool"));
            assert_eq!(found, state, "{report}");
            assert!(root_cause(&exit.text).contains(summary), "{report}: {}", exit.text);
        }
    }

    #[test]
    fn a_report_of_a_later_plugin_counts_as_none() {
        assert_eq!(MainReport::parse("paused\n"), None);
        assert_eq!(MainReport::parse("failed\na.B\n\tat c"), Some(MainReport::Failed("a.B\n\tat c".into())));
    }
}
