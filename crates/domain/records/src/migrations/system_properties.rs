//! Keeps the configuration keys of a run of 0.6.0 and earlier from becoming system properties.
//!
//! Those releases stored such keys under engine `process` without validating them, and the keys had no effect. They must not
//! gain one at an arbitrary restart. Admission now marks a run that has such keys with [`Capability::SYSTEM_PROPERTIES`].
//! An unmarked run keeps its keys, because users can read them, and a retry is compared with them.

use crate::launch::LaunchSettings;
use crate::record::{Capability, Job, RunTemplate};

impl Job {
    /// True if its JVM gets system properties from its configuration.
    pub(crate) fn has_system_properties(&self) -> bool {
        self.spec.engine.is_process() && self.requirements().contains(Capability::SYSTEM_PROPERTIES)
    }
}

impl RunTemplate {
    /// Returns the keys that its jobs get as system properties.
    pub(crate) fn system_properties(&self) -> Vec<&str> {
        if self.requires.contains(Capability::SYSTEM_PROPERTIES) {
            LaunchSettings::property_names(&self.spec.configuration)
        } else {
            Vec::new()
        }
    }
}
