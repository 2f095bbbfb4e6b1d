//! Runs `metactl` on a pseudo-terminal, or on pipes, and reads its output while it runs.

use std::{
    fs::File,
    io::Read,
    os::fd::{FromRawFd as _, OwnedFd},
    process::{Child, Command, Stdio},
    ptr::{null, null_mut},
    sync::mpsc,
    time::Instant,
};

use rustix::io::{FdFlags, fcntl_setfd};

use crate::test_cluster::TIMEOUT;

/// The size of a terminal, in characters.
pub(crate) struct Size {
    pub columns: u16,
    pub rows: u16,
}

/// A running `metactl`. Dropping it kills the process.
pub(crate) struct Session {
    child: Child,
    chunks: mpsc::Receiver<Vec<u8>>,
    printed: Vec<u8>,
}

impl Session {
    /// Starts a command line on a terminal of that size. Leading `NAME=VALUE` words are variables.
    pub(crate) fn on_terminal(line: &str, Size { columns, rows }: Size) -> Self {
        let size = libc::winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
        let (mut controller, mut terminal) = (0, 0);
        // SAFETY: the pointers are valid or null, and on success nothing else owns the two descriptors.
        let (controller, terminal) = unsafe {
            assert_eq!(libc::openpty(&mut controller, &mut terminal, null_mut(), null(), &size), 0);
            (OwnedFd::from_raw_fd(controller), OwnedFd::from_raw_fd(terminal))
        };
        for descriptor in [&controller, &terminal] {
            fcntl_setfd(descriptor, FdFlags::CLOEXEC).unwrap();
        }
        Self::start(line, terminal, File::from(controller))
    }

    /// Starts a command line with stdout and stderr on one pipe.
    pub(crate) fn on_pipe(line: &str) -> Self {
        let (reader, writer) = std::io::pipe().unwrap();
        Self::start(line, writer.into(), reader)
    }

    fn start(line: &str, output: OwnedFd, mut reader: impl Read + Send + 'static) -> Self {
        let mut words = line.split(' ').peekable();
        let mut command = Command::new(env!("CARGO_BIN_EXE_metactl"));
        command.env_clear().env("TERM", "xterm").env("METACTL_COMMAND_TIMEOUT", "15s");
        while let Some(variable) = words.next_if(|word| word.contains('=')) {
            command.envs(variable.split_once('='));
        }
        command.args(words).stdin(Stdio::null()).stdout(output.try_clone().unwrap()).stderr(output);
        let (sender, chunks) = mpsc::channel();
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(length @ 1..) = reader.read(&mut buffer) {
                let _ = sender.send(buffer[..length].to_vec());
            }
        });
        Self { child: command.spawn().unwrap(), chunks, printed: Vec::new() }
    }

    /// Returns the output so far, once `is_complete` accepts it.
    #[track_caller]
    pub(crate) fn until(&mut self, is_complete: impl Fn(&str) -> bool) -> String {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let text = String::from_utf8_lossy(&self.printed).replace("\r\n", "\n");
            if is_complete(&text) {
                return text;
            }
            let chunk = self.chunks.recv_timeout(deadline.saturating_duration_since(Instant::now()));
            self.printed.extend(chunk.unwrap_or_else(|error| panic!("{error}, after {text:?}")));
        }
    }

    /// Returns the output so far, once it has a complete line that contains `text`.
    #[track_caller]
    pub(crate) fn until_line_with(&mut self, text: &str) -> String {
        self.until(|printed| printed.split_once(text).is_some_and(|(_, rest)| rest.contains('\n')))
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
