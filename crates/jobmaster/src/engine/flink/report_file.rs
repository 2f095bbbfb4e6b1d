//! Names and reads the files through which the plugin in a JobManager reports to its node.

use std::fs::File;
use std::io::Read as _;

use job_guard::spec::AttemptDir;
use rustix::fs::{Mode, OFlags};

use super::conf::Setting;

const MAX_BYTES: u64 = 256 << 10;

/// A file in the attempt's working directory.
pub(super) struct ReportFile {
    /// The plugin's key for it, without the common prefix.
    pub key: &'static str,
    pub name: &'static str,
}

impl ReportFile {
    pub fn setting(&self, dir: &AttemptDir) -> Setting {
        (
            format!("high-availability.metastore.{}", self.key),
            dir.current_dir().join(self.name).display().to_string(),
        )
    }

    /// The job can write to its directory, so the file may be anything, also a link or a pipe.
    pub fn read(&self, dir: &AttemptDir) -> Option<String> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file =
            File::from(rustix::fs::open(dir.current_dir().join(self.name), flags, Mode::empty()).ok()?);
        let mut bytes = Vec::new();
        file.take(MAX_BYTES).read_to_end(&mut bytes).ok()?;
        Some(String::from_utf8_lossy(&bytes).into_owned())
    }
}
