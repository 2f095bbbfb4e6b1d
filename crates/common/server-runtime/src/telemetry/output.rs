//! Writes log lines to their destinations. A newline inside an event is escaped as `\n`, so each event is one line.
//!
//! A line that a destination does not take, as on a full disk, goes to stderr instead.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context as _;
use parking_lot::Mutex;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

use super::rotation::{RotatingFile, RotationConfig};
use crate::config::expand_path;
use crate::service::{stderr_priority, stdout_priority};

/// All outputs; every event goes to each.
#[derive(Debug, Clone)]
pub(super) struct Outputs {
    outputs: Arc<[Output]>,
    /// True if an output rejected the last line.
    is_failing: Arc<AtomicBool>,
}

#[derive(Debug)]
pub(super) enum Output {
    Stderr,
    Stdout,
    File(File),
    Rotating(Box<Mutex<RotatingFile>>),
}

/// The standard stream that a destination names; `None` for a file.
pub(super) fn stream(name: &str) -> Option<Output> {
    match name.trim().to_ascii_lowercase().as_str() {
        "stderr" => Some(Output::Stderr),
        "stdout" => Some(Output::Stdout),
        _ => None,
    }
}

impl Outputs {
    /// Opens the destinations in `log.output`, creating files as needed.
    pub(super) fn open(names: &[String], rotation: &RotationConfig) -> anyhow::Result<Self> {
        let open = |name: &String| {
            if let Some(stream) = stream(name) {
                return Ok(stream);
            }
            let path = expand_path(name).map_err(|why| anyhow::anyhow!("log.output: {name}: {why}"))?;
            let output = if rotation.enable {
                RotatingFile::open(&path, rotation).map(|file| Output::Rotating(Box::new(Mutex::new(file))))
            } else {
                OpenOptions::new().create(true).append(true).open(path).map(Output::File)
            };
            output.with_context(|| format!("log.output: cannot open {name} for writing"))
        };
        let outputs = names.iter().map(open).collect::<anyhow::Result<_>>()?;
        Ok(Self { outputs, is_failing: Arc::default() })
    }
}

/// Writes one event to all outputs.
pub(super) struct EventWriter<'a>(&'a Outputs, Level);

impl<'a> MakeWriter<'a> for Outputs {
    type Writer = EventWriter<'a>;

    fn make_writer(&'a self) -> EventWriter<'a> {
        EventWriter(self, Level::INFO)
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> EventWriter<'a> {
        EventWriter(self, *event.level())
    }
}

impl Write for EventWriter<'_> {
    /// Never fails: the subscriber would report the error with `eprintln!`, which panics if stderr is on the full disk.
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let Self(Outputs { outputs, is_failing }, level) = *self;
        let line = one_line(event);
        let with = |priority: &str| [priority.as_bytes(), &line].concat();
        let mut failure = None;
        for output in outputs.iter() {
            let written = match output {
                Output::Stderr => io::stderr().lock().write_all(&with(stderr_priority(level))),
                Output::Stdout => io::stdout().lock().write_all(&with(stdout_priority(level))),
                Output::File(file) => (&*file).write_all(&line),
                Output::Rotating(file) => file.lock().write_line(&line),
            };
            failure = failure.or(written.err());
        }
        let was_failing = is_failing.swap(failure.is_some(), Ordering::Relaxed);
        if let Some(error) = failure {
            let mut stderr = io::stderr().lock();
            if !was_failing {
                let _ = writeln!(
                    stderr,
                    "failed to write to a log destination; logging to stderr meanwhile: {error}"
                );
            }
            if !outputs.iter().any(|output| matches!(output, Output::Stderr)) {
                let _ = stderr.write_all(&with(stderr_priority(level)));
            }
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Escapes line breaks inside an event. The subscriber passes one whole event, including its final newline.
fn one_line(event: &[u8]) -> Vec<u8> {
    let body = event.strip_suffix(b"\n").unwrap_or(event);
    let mut out = Vec::with_capacity(event.len() + 8);
    for &byte in body {
        match byte {
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            _ => out.push(byte),
        }
    }
    out.push(b'\n');
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_one_line() {
        assert_eq!(one_line(b"a\nb\r\nc\n"), b"a\\nb\\r\\nc\n");
        assert_eq!(one_line(b"plain\n"), b"plain\n");
    }

    #[test]
    fn a_file_is_appended_to_and_one_that_cannot_be_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log").display().to_string();
        let open = |name| Outputs::open(&[name], &RotationConfig::default());
        for line in ["a\n", "b\n"] {
            open(path.clone()).unwrap().make_writer().write_all(line.as_bytes()).unwrap();
        }
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "a\nb\n");
        let error = open(dir.path().display().to_string()).unwrap_err().to_string();
        assert!(error.starts_with("log.output: "), "{error}");
    }
}
