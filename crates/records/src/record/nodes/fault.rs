//! Names what a live process can find wrong with itself, and reports in its registration.

use std::fmt;

use super::node::Node;

/// A key of [`Node::faults`]. Later releases may write others, which are shown and have no further effect.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Fault(std::borrow::Cow<'static, str>);

impl Fault {
    /// The Java of engine `process` does not start.
    pub const JAVA: Self = Self::named("java");
    /// `bin/flink`, which submits jobs to a session cluster, does not start.
    pub const FLINK_CLIENT: Self = Self::named("flink-client");
    /// A dispatcher reaches none of the nodes.
    pub const NODES_UNREACHABLE: Self = Self::named("nodes-unreachable");

    const fn named(name: &'static str) -> Self {
        Self(std::borrow::Cow::Borrowed(name))
    }

    /// The installation of this line of Flink, such as `1.20`, does not start the processes of applications.
    pub fn flink(line: &str) -> Self {
        Self(format!("flink-{line}").into())
    }

    /// That installation has the plugin of an earlier release.
    pub fn old_plugin(line: &str) -> Self {
        Self(format!("plugin-{line}").into())
    }

    /// Returns the name that records, listings and metrics use.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Node {
    /// Records a fault with one line that has its cause and its remedy, or clears it. The line continues a sentence whose
    /// subject is the process, as in "cannot start Java: ...". Every viewer can read it.
    #[doc(hidden)]
    pub fn set_fault(&mut self, fault: &Fault, text: Option<&str>) {
        let mut faults = self.faults();
        match text {
            Some(text) => faults.insert(fault.to_string(), text.to_owned()),
            None => faults.remove(fault.as_str()),
        };
        self.set_faults(&faults);
    }
}
