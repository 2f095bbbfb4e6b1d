//! Sends signals without the program `kill`, which minimal systems lack.

use rustix::process::{Pid, Signal, kill_process};

/// Sends a signal to a process, which must exist.
#[track_caller]
pub fn send_signal(pid: u32, signal: Signal) {
    let process = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("a process id is positive");
    if let Err(error) = kill_process(process, signal) {
        panic!("failed to send {signal:?} to process {pid}: {error}");
    }
}
