//! Writes log lines to their destinations. A newline inside an event is escaped as `\n`, so each event is one line.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::sync::Arc;

use anyhow::Context as _;
use tracing_subscriber::fmt::MakeWriter;

use crate::config::expand_path;

/// All outputs; every event goes to each.
#[derive(Debug, Clone)]
pub(super) struct Outputs(Arc<[Output]>);

#[derive(Debug)]
enum Output {
    Stderr,
    Stdout,
    File(File),
}

impl Outputs {
    /// Opens the destinations in `log.output`, creating files as needed.
    pub(super) fn open(names: &[String]) -> anyhow::Result<Self> {
        let open = |name: &String| match name.trim().to_ascii_lowercase().as_str() {
            "stderr" => Ok(Output::Stderr),
            "stdout" => Ok(Output::Stdout),
            _ => {
                let path = expand_path(name).map_err(|why| anyhow::anyhow!("log.output: {name}: {why}"))?;
                let file = OpenOptions::new().create(true).append(true).open(path);
                file.map(Output::File).with_context(|| format!("log.output: cannot open {name} for writing"))
            }
        };
        names.iter().map(open).collect::<anyhow::Result<_>>().map(Self)
    }
}

impl<'a> MakeWriter<'a> for Outputs {
    type Writer = &'a Self;

    fn make_writer(&'a self) -> &'a Self {
        self
    }
}

impl Write for &Outputs {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let line = one_line(event);
        for output in self.0.iter() {
            match output {
                Output::Stderr => io::stderr().lock().write_all(&line)?,
                Output::Stdout => io::stdout().lock().write_all(&line)?,
                Output::File(file) => (&*file).write_all(&line)?,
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
        for line in ["a\n", "b\n"] {
            (&Outputs::open(std::slice::from_ref(&path)).unwrap()).write_all(line.as_bytes()).unwrap();
        }
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "a\nb\n");
        let error = Outputs::open(&[dir.path().display().to_string()]).unwrap_err().to_string();
        assert!(error.starts_with("log.output: "), "{error}");
    }
}
