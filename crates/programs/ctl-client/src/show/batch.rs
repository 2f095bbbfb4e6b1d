//! Collects the lines and tables of a report, and writes them at once. A reader such as `grep -q` can then close the
//! pipe after the first line without failing the command.

use std::cell::RefCell;
use std::io::{self, Write as _};

thread_local! {
    static BATCH: RefCell<Option<Vec<u8>>> = const { RefCell::new(None) };
}

/// Runs `print`, and writes its lines and tables to stdout in one call.
pub fn at_once<T, E: From<io::Error>>(print: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
    BATCH.set(Some(Vec::new()));
    let printed = print();
    io::stdout().lock().write_all(&BATCH.take().unwrap_or_default())?;
    printed
}

pub(super) fn write(bytes: &[u8]) -> io::Result<()> {
    BATCH.with_borrow_mut(|batch| match batch {
        Some(batch) => batch.write_all(bytes),
        None => io::stdout().lock().write_all(bytes),
    })
}
