//! Collects the log of a test cluster's servers, and fails the test if the log shows a fault that the test did not
//! inject.
//!
//! All tests share one subscriber, which assigns each line to a test by the Tokio runtime that writes it.

use std::{
    collections::HashMap,
    io::{self, Write},
    sync::{LazyLock, Mutex},
};

use testkit::OwnFaults;
use tokio::runtime::{Handle, Id};

static LOGS: LazyLock<Mutex<HashMap<Id, Vec<u8>>>> = LazyLock::new(|| {
    tracing_subscriber::fmt()
        .with_env_filter("warn,audit=info")
        .with_ansi(false)
        .with_writer(|| Writer)
        .init();
    Mutex::default()
});

/// Appends to the log of the current runtime, if a test has started one.
struct Writer;

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Ok(runtime) = Handle::try_current()
            && let Some(log) = LOGS.lock().unwrap().get_mut(&runtime.id())
        {
            log.extend_from_slice(bytes);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The log of the current runtime. It is checked when it is dropped.
pub(crate) struct Log {
    runtime: Id,
    pub faults: OwnFaults,
}

impl Log {
    pub(crate) fn start() -> Self {
        let runtime = Handle::current().id();
        LOGS.lock().unwrap().entry(runtime).or_default();
        Self { runtime, faults: OwnFaults::default() }
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        let log = LOGS.lock().unwrap().get_mut(&self.runtime).map(std::mem::take).unwrap_or_default();
        let logs_by_name = [("test cluster".to_owned(), String::from_utf8_lossy(&log).into_owned())];
        self.faults.assert_none(&logs_by_name.into());
    }
}
