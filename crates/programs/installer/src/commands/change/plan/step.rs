//! Defines the steps of a plan, and how they are shown.

use std::fmt;

use crate::setup::{Kind, Process};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Copies the release to a host, beside its binaries.
    Stage(String),
    /// Replaces a host's binaries with the staged ones. Running processes keep the old ones.
    Install(String),
    UpgradeThisMachine,
    /// Copies the installation of another host to a host that has none.
    Provision(String),
    /// Adds the new processes to the cluster directory or the host lists.
    Register,
    Unregister,
    /// Sends the hosts the changed lists, the members and the revocation list.
    Distribute,
    Process(Action, Process),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Configure,
    AddMember,
    Start,
    /// Waits until a replica is a voter that has caught up, or until a node is registered.
    Await,
    Drain,
    /// Stops the process if it is running, and starts it.
    Restart,
    Undrain,
    Cordon,
    CopyPackages,
    RemoveMember,
    /// Stops the process for good, and renames its data directory.
    Retire,
    Forget,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (action, Process { name, host, kind, .. }) = match self {
            Self::Stage(host) => {
                return write!(f, "copy the release to {host}, and check the configs with it");
            }
            Self::Install(host) => return write!(f, "install the release on {host}"),
            Self::UpgradeThisMachine => return write!(f, "install the release on this machine"),
            Self::Provision(host) => return write!(f, "copy the release from another host to {host}"),
            Self::Register => return write!(f, "list the new processes, and issue any certificates"),
            Self::Unregister => return write!(f, "unlist the old processes, and revoke any certificates"),
            Self::Distribute => return write!(f, "send the changed files to the hosts"),
            Self::Process(action, process) => (action, process),
        };
        match action {
            Action::Configure => write!(f, "write the config of {name}"),
            Action::AddMember => write!(f, "add {name} to the store as a learner"),
            Action::Start => write!(f, "start {name} on {host}"),
            Action::Await if *kind == Kind::Replica => write!(f, "wait until {name} has caught up and votes"),
            Action::Await => write!(f, "wait until {name} is registered"),
            Action::Drain => write!(f, "drain {name}"),
            Action::Restart => write!(f, "restart {name} on {host}"),
            Action::Cordon => write!(f, "end the drain of {name}, and keep its cordon"),
            Action::Undrain => write!(f, "let {name} accept jobs again"),
            Action::CopyPackages => write!(f, "copy the packages of {name} to another node"),
            Action::RemoveMember => write!(f, "remove {name} from the store"),
            Action::Retire => write!(f, "stop {name} on {host}, and set its data aside"),
            Action::Forget => write!(f, "forget {name} once its registration has ended"),
        }
    }
}
