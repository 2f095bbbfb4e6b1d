//! Names the JAR of a job that a release up to 0.6.0 admitted without recording its code.

use crate::record::Job;

impl Job {
    /// Returns the name of the submitted JAR or script, for display. If that is not recorded, it returns the job's name, which
    /// is the file's name or the entry class.
    pub fn jar_name(&self) -> &str {
        let jar = self.code.as_ref().and_then(|code| code.jar.as_ref());
        jar.and_then(|jar| jar.name.as_deref()).unwrap_or(&self.spec.name)
    }
}
