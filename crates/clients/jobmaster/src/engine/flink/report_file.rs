//! Names and reads the files through which the plugin in a JobManager reports to its node.

use std::fs::File;
use std::io::{self, Read as _};

use job_guard::spec::AttemptDir;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use super::conf::Setting;

const MAX_BYTES: u64 = 256 << 10;
const HOST_ERRORS: [Errno; 4] = [Errno::MFILE, Errno::NFILE, Errno::IO, Errno::NOMEM];

/// A file in the attempt's working directory.
pub(super) struct ReportFile {
    /// The plugin's key for it, without the common prefix.
    pub key: &'static str,
    pub name: &'static str,
}

impl ReportFile {
    pub(crate) fn setting(&self, dir: &AttemptDir) -> Setting {
        (
            format!("high-availability.metastore.{}", self.key),
            dir.current_dir().join(self.name).display().to_string(),
        )
    }

    /// Like [`Self::try_read`], for a report whose absence decides no outcome.
    pub(crate) fn read(&self, dir: &AttemptDir) -> Option<String> {
        self.try_read(dir).ok().flatten()
    }

    /// Fails only if the host does. The job can write to its directory, so the file may be anything, also a link or a pipe.
    pub(crate) fn try_read(&self, dir: &AttemptDir) -> io::Result<Option<String>> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let read = || -> io::Result<String> {
            let file = File::from(rustix::fs::open(dir.current_dir().join(self.name), flags, Mode::empty())?);
            let mut bytes = Vec::new();
            file.take(MAX_BYTES).read_to_end(&mut bytes)?;
            if bytes.len() as u64 == MAX_BYTES {
                // The limit may have cut a secret, which the mask would then miss.
                bytes.truncate(bytes.iter().rposition(|byte| *byte == b'\n').unwrap_or_default());
            }
            Ok(String::from_utf8_lossy(&bytes).into_owned())
        };
        match read() {
            Err(error) if Errno::from_io_error(&error).is_some_and(|errno| HOST_ERRORS.contains(&errno)) => {
                Err(error)
            }
            result => Ok(result.ok()),
        }
    }
}
