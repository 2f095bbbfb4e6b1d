//! Names the causes for which Metastore ends a job or an attempt.
//!
//! A record stores the class as text, which can also be the name of a Java exception or a class of a later release.

use serde::de::IntoDeserializer as _;
use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};

use crate::record::Exit;

/// A value of [`Exit::class`]. Its stored text is derived from the name of the variant, and must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum ExitClass {
    /// A setting of the run is invalid.
    BadConfiguration,
    /// A secret cannot be passed as the run asks.
    BadSecret,
    /// The job was cancelled.
    Canceled,
    /// The node failed to start the process, through no fault of the job.
    CannotStart,
    /// The graph of a held job does not fit its state.
    CheckFailed,
    /// Flink has lost the job.
    EngineForgot,
    /// The job has failed on Flink, which did not say why.
    Failed,
    /// Another job of the same main() has failed or was cancelled.
    FurtherJobFailed,
    /// The record of a run's job is gone.
    JobRecordLost,
    /// A signal has ended a TaskManager, or a JobManager that had not started its job.
    Killed,
    /// main() has thrown an exception, or its process has failed.
    MainFailed,
    /// main() was lost after it had submitted the job.
    MainInterrupted,
    /// The JobManager did not respond to the submission.
    NoAnswer,
    /// The entry class is not named, or not found.
    NoEntryClass,
    /// The node lacks a part of Flink that the job needs.
    NoFlink,
    /// The node has no Java.
    NoJava,
    /// main() has returned without creating a job.
    NoJob,
    /// None of the application's TaskManagers can start.
    NoTaskManager,
    /// The node has no locale in which the job's arguments can be passed.
    NoUtf8Locale,
    /// The submission may have reached Flink.
    OutcomeUnknown,
    /// The job has lost its node, and may not start again.
    OwnerLost,
    /// The node cannot use the files of a package.
    PackageError,
    /// A package was removed by force.
    PackageRemoved,
    /// A new JobManager would continue from older state than the job has committed.
    #[serde(rename = "RECOVERY_REFUSED")]
    RecoveryRejected,
    /// The job was ended after a restore of the store.
    Restored,
    /// The job has reached its time limit.
    TimeLimit,
    /// A package is not ready.
    #[serde(rename = "UNIT_NOT_READY")]
    PackageNotReady,
    /// The node has killed a process that did not start or respond in time.
    Unresponsive,
    /// The session cluster does not suit the job.
    WrongFlink,
}

impl ExitClass {
    /// Returns the class with this stored text.
    pub fn parse(text: &str) -> Option<Self> {
        let text: StrDeserializer<'_, Error> = text.into_deserializer();
        Self::deserialize(text).ok()
    }
}

impl std::fmt::Display for ExitClass {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.serialize(formatter)
    }
}

impl Exit {
    /// Returns its class, if that is one of Metastore's own.
    pub fn known_class(&self) -> Option<ExitClass> {
        ExitClass::parse(self.class.as_deref()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_class_of_the_releases_keeps_its_text() {
        let released = "BAD_CONFIGURATION BAD_SECRET CANCELED CANNOT_START CHECK_FAILED ENGINE_FORGOT FAILED \
            FURTHER_JOB_FAILED JOB_RECORD_LOST KILLED MAIN_FAILED MAIN_INTERRUPTED NO_ANSWER \
            NO_ENTRY_CLASS NO_FLINK NO_JAVA NO_JOB NO_TASK_MANAGER NO_UTF8_LOCALE OUTCOME_UNKNOWN \
            OWNER_LOST PACKAGE_ERROR PACKAGE_REMOVED RECOVERY_REFUSED RESTORED TIME_LIMIT \
            UNIT_NOT_READY UNRESPONSIVE WRONG_FLINK";
        for text in released.split(' ') {
            assert_eq!(ExitClass::parse(text).map(|class| class.to_string()).as_deref(), Some(text));
        }
        assert_eq!(ExitClass::parse("java.io.IOException"), None);
    }
}
