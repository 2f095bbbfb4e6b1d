//! Drives tokio's paused clock for tests that use sockets, so that a stalled machine expires none of their timeouts.

use std::time::Duration;

/// Advances the paused clock of the current runtime by one millisecond at a time, and never faster than real time.
///
/// Without this, a paused clock jumps to the next deadline whenever the test waits for a socket or a thread. The runtime
/// polls its sockets between the steps. If client and server share the runtime, a stall also stops their deadlines.
pub fn pace_clock() {
    const STEP: Duration = Duration::from_millis(1);
    tokio::spawn(async {
        loop {
            std::thread::sleep(STEP);
            tokio::time::sleep(STEP).await;
        }
    });
}
