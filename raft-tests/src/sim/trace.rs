//! Records the events of a simulation, one per line, and hashes them. Two runs of a seed must produce the same hash.

use std::fmt;
use std::io::{BufWriter, Write};
use std::time::Duration;

use super::rng::{FNV_OFFSET_BASIS, FNV_PRIME};

pub(crate) struct Trace {
    hash: u64,                              // FNV-1a.
    file: Option<BufWriter<std::fs::File>>, // The optional event log.
}

impl Trace {
    pub(crate) fn new(file: Option<std::fs::File>) -> Self {
        Self { hash: FNV_OFFSET_BASIS, file: file.map(BufWriter::new) }
    }

    pub(crate) fn record(&mut self, at: Duration, event: impl fmt::Display) {
        let line = format!("{:>10.4} {event}\n", at.as_secs_f64());
        for byte in line.bytes() {
            self.hash = (self.hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME);
        }
        if let Some(file) = &mut self.file
            && let Err(error) = file.write_all(line.as_bytes())
        {
            eprintln!("the event log cannot be written: {error}");
            self.file = None;
        }
    }

    pub(crate) fn write_unhashed(&mut self, text: impl fmt::Display) {
        if let Some(file) = &mut self.file {
            // The indent replaces the timestamp. `record` reports write errors.
            let _ = writeln!(file, "           {text}");
        }
    }

    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }
}

impl Drop for Trace {
    fn drop(&mut self) {
        if let Some(file) = &mut self.file {
            let _ = file.flush();
        }
    }
}
