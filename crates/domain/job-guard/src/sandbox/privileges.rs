//! Drops the node's user, capabilities and session in the process that becomes the program.

use std::io;

use rustix::process::{Gid, Uid, setsid};
use rustix::thread::{
    CapabilitySet, CapabilitySets, set_capabilities, set_no_new_privs, set_thread_groups, set_thread_res_gid,
    set_thread_res_uid,
};

use super::landlock::Ruleset;
use super::{Credentials, seccomp};

/// The step that failed, and its error.
pub(crate) type Failure = (&'static str, io::Error);

/// The restrictions of a job's processes, prepared so that applying them does not allocate.
pub(crate) struct Restriction {
    user: Option<(Uid, Gid, Vec<Gid>)>,
    ruleset: Option<Ruleset>,
    filters_calls: bool,
}

impl Restriction {
    pub(super) fn new(user: Option<&Credentials>, ruleset: Option<Ruleset>, filters_calls: bool) -> Self {
        let user = user.map(|user| {
            let groups = user.groups.iter().map(|gid| Gid::from_raw(*gid)).collect();
            (Uid::from_raw(user.uid), Gid::from_raw(user.gid), groups)
        });
        Self { user, ruleset, filters_calls }
    }

    /// Restricts the calling process, which must have one thread. A change of user clears its parent-death signal.
    pub(crate) fn apply(&self) -> Result<(), Failure> {
        let failed = |step: &'static str| move |error: rustix::io::Errno| (step, io::Error::from(error));
        // A signal to the job's own process group would reach the guard, even from inside a PID namespace.
        setsid().map_err(failed("start a session"))?;
        if let Some((uid, gid, groups)) = &self.user {
            set_thread_groups(groups).map_err(failed("set the supplementary groups"))?;
            set_thread_res_gid(*gid, *gid, *gid).map_err(failed("change the group"))?;
            set_thread_res_uid(*uid, *uid, *uid).map_err(failed("change the user"))?;
        }
        let none = CapabilitySet::empty();
        set_capabilities(None, CapabilitySets { effective: none, permitted: none, inheritable: none })
            .map_err(failed("drop the capabilities"))?;
        // Without it, user 0 would regain its capabilities at exec, and any user could through a setuid program.
        set_no_new_privs(true).map_err(failed("set no_new_privs"))?;
        if let Some(ruleset) = &self.ruleset {
            ruleset.enforce().map_err(|error| ("enforce the Landlock rules", error))?;
        }
        if self.filters_calls {
            seccomp::install().map_err(|error| ("install the seccomp filter", error))?;
        }
        Ok(())
    }
}
