//! Kills and reaps the processes that a killed guard leaves behind. Without a PID namespace, double-forked processes
//! survive and are reparented to the nearest subreaper, which is this process. The attempt ends only once they are
//! dead.
//!
//! A child of this process is either its own (a guard, which a task waits for) or adopted. `spawn` starts own children
//! under the same lock that the search for adopted ones holds, so a new guard is never mistaken for an orphan.

use std::io;
use std::time::{Duration, Instant};

use job_guard::tree;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, waitpid};
use tokio::process::{Child, Command};

/// Pause between two rounds of killing.
const PAUSE: Duration = Duration::from_millis(10);

/// The children of this process.
static FAMILY: Mutex<Family> = Mutex::new(Family { adopts: false, own: Vec::new() });

struct Family {
    /// Whether this process is a subreaper, so that unknown children are orphans.
    adopts: bool,
    /// PIDs of own children. One can appear twice, if the kernel reuses it before `wait` has removed it.
    own: Vec<i32>,
}

/// Makes this process a subreaper. Call it once, before starting any child. Children inherited across `exec` are left
/// alone. Does nothing in PID 1, which adopts every orphan of its container, including those of other programs.
pub fn adopt_orphans() -> io::Result<()> {
    if getpid() == Pid::INIT {
        return Ok(());
    }
    let mut family = FAMILY.lock();
    set_child_subreaper(Some(getpid()))?;
    family.own.extend(tree::children(getpid()).into_iter().map(Pid::as_raw_pid));
    family.adopts = true;
    Ok(())
}

/// Starts a child, and records that it is not an orphan.
pub(crate) fn spawn(command: &mut Command) -> io::Result<Child> {
    let mut family = FAMILY.lock();
    let child = command.spawn()?;
    family.own.extend(number(&child));
    Ok(child)
}

/// Waits for a child that `spawn` started.
pub(crate) async fn wait(child: &mut Child) -> io::Result<()> {
    let number = number(child);
    child.wait().await?;
    let mut family = FAMILY.lock();
    if let Some(at) = family.own.iter().position(|own| Some(*own) == number) {
        family.own.swap_remove(at);
    }
    Ok(())
}

fn number(child: &Child) -> Option<i32> {
    child.id().and_then(|id| i32::try_from(id).ok())
}

/// Kills and reaps the adopted processes and their descendants, until none is left or `within` has passed. Returns true
/// if none is left. Blocks.
pub(crate) fn kill_adopted(within: Duration) -> bool {
    let give_up = Instant::now() + within;
    while !FAMILY.lock().kill_adopted() {
        if Instant::now() > give_up {
            return false;
        }
        std::thread::sleep(PAUSE);
    }
    true
}

impl Family {
    /// Runs one round of killing. A dying process's children are reparented here before it can be reaped, so none is
    /// missed.
    fn kill_adopted(&self) -> bool {
        if !self.adopts {
            return true;
        }
        let adopted =
            tree::children(getpid()).into_iter().filter(|pid| !self.own.contains(&pid.as_raw_pid()));
        let mut none = true;
        for orphan in adopted {
            none = false;
            for pid in tree::descendants(orphan).into_iter().chain([orphan]) {
                let _ = kill_process(pid, Signal::KILL);
            }
            let _ = waitpid(Some(orphan), WaitOptions::NOHANG);
        }
        none
    }
}
