//! Parses the job settings that a dispatcher validates at admission and a node applies at start.

use std::str::FromStr;

/// When a job that runs as a process counts as created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CreatedBy {
    /// The process is alive after 1 s, or has exited with 0.
    #[default]
    Started,
    /// The program creates the file `$JOB_CREATED_FILE`.
    Signal,
}

impl FromStr for CreatedBy {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.trim() {
            "started" => Ok(Self::Started),
            "signal" => Ok(Self::Signal),
            other => Err(format!("engine.process.created = {other:?}: expected \"started\" or \"signal\"")),
        }
    }
}
