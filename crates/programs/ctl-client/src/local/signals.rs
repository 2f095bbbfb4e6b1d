//! Lets a command clean up after SIGINT or SIGTERM.

use std::{
    io,
    sync::{
        Once,
        atomic::{AtomicUsize, Ordering},
    },
};

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::exit::{INTERRUPTED, TERMINATED};

/// The number of [`Signals`] that exist.
static LISTENERS: AtomicUsize = AtomicUsize::new(0);

/// Receives the signals that would otherwise end the process, for as long as it exists.
pub(crate) struct Signals(Streams);

impl Signals {
    /// Starts receiving.
    pub(crate) fn listen() -> io::Result<Self> {
        static FALLBACK: Once = Once::new();
        let (own, mut fallback) = (Streams::open()?, Streams::open()?);
        // tokio never removes its handlers, so the default action has to be provided for the rest of the command.
        FALLBACK.call_once(|| {
            tokio::spawn(async move {
                loop {
                    let code = fallback.next().await;
                    if LISTENERS.load(Ordering::Relaxed) == 0 {
                        std::process::exit(code.into());
                    }
                }
            });
        });
        LISTENERS.fetch_add(1, Ordering::Relaxed);
        Ok(Self(own))
    }

    /// Waits for a signal, and returns the exit code that a shell would report for it.
    pub(crate) async fn next(&mut self) -> u8 {
        self.0.next().await
    }
}

impl Drop for Signals {
    fn drop(&mut self) {
        LISTENERS.fetch_sub(1, Ordering::Relaxed);
    }
}

struct Streams {
    interrupt: Signal,
    terminate: Signal,
}

impl Streams {
    fn open() -> io::Result<Self> {
        Ok(Self { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())? })
    }

    async fn next(&mut self) -> u8 {
        tokio::select! {
            _ = self.interrupt.recv() => INTERRUPTED,
            _ = self.terminate.recv() => TERMINATED,
        }
    }
}
