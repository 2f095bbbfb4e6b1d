//! Names the backups of a log file as etcd does, and deletes and compresses them.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

use super::RotationConfig;

const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";
const GZIP: &str = ".gz";

/// The backups of one log file: `STEM-TIME.EXTENSION`, followed by `.gz` once compressed.
#[derive(Debug, Clone)]
pub(super) struct Backups {
    dir: PathBuf,
    prefix: String,
    suffix: String,
    config: RotationConfig,
    /// The time in the last name that was handed out.
    last: DateTime,
}

impl Backups {
    pub(super) fn new(log_file: &Path, config: &RotationConfig) -> Self {
        let name = log_file.file_name().unwrap_or_default().to_string_lossy();
        let (stem, extension) = name.split_at(name.rfind('.').unwrap_or(name.len()));
        Self {
            dir: log_file.parent().unwrap_or(Path::new("/")).to_owned(),
            prefix: format!("{stem}-"),
            suffix: extension.to_owned(),
            config: config.clone(),
            last: DateTime::MIN,
        }
    }

    /// Returns an unused path that sorts after the previous one, even if the clock has not advanced.
    pub(super) fn next_path(&mut self) -> PathBuf {
        loop {
            self.last = self.now().max(self.last + SignedDuration::from_millis(1));
            let (plain, compressed) = (self.path(self.last, ""), self.path(self.last, GZIP));
            if !plain.exists() && !compressed.exists() {
                return plain;
            }
        }
    }

    /// Deletes the backups beyond the limits, and then compresses the others. Returns the first error.
    pub(super) fn clean_up(&self) -> io::Result<()> {
        let RotationConfig { max_age, max_backups, compress, .. } = self.config;
        let entries = fs::read_dir(&self.dir)?.flatten();
        let mut times: Vec<_> =
            entries.filter_map(|entry| self.time_of(entry.file_name().to_str()?)).collect();
        times.sort_unstable();
        times.dedup();
        let (now, mut result) = (self.now(), Ok(()));
        // Oldest first, so that the deletions make space for the compression.
        for (index, time) in times.iter().enumerate() {
            let (plain, compressed) = (self.path(*time, ""), self.path(*time, GZIP));
            let is_surplus = max_backups > 0 && times.len() - index > max_backups;
            let age = Duration::try_from(now.duration_since(*time)).unwrap_or_default();
            let is_expired = !max_age.is_zero() && age > max_age;
            if is_surplus || is_expired {
                result = result.and(remove(&plain)).and(remove(&compressed));
            } else if compress && plain.is_file() {
                result = result.and(gzip(&plain, &compressed));
            }
        }
        result
    }

    fn now(&self) -> DateTime {
        let zone = if self.config.local_time { TimeZone::system() } else { TimeZone::UTC };
        zone.to_datetime(Timestamp::now())
    }

    fn path(&self, time: DateTime, compression: &str) -> PathBuf {
        self.dir.join(format!("{}{}{}{compression}", self.prefix, time.strftime(TIME_FORMAT), self.suffix))
    }

    fn time_of(&self, name: &str) -> Option<DateTime> {
        let rest = name.strip_prefix(&self.prefix)?;
        [Some(rest), rest.strip_suffix(GZIP)]
            .into_iter()
            .find_map(|rest| DateTime::strptime(TIME_FORMAT, rest?.strip_suffix(&self.suffix)?).ok())
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Removes `plain` only once `compressed` is durable. After a crash both exist, and the next run starts over.
fn gzip(plain: &Path, compressed: &Path) -> io::Result<()> {
    let mut source = File::open(plain)?;
    let mode = source.metadata()?.mode();
    let target = OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(compressed)?;
    let mut encoder = GzEncoder::new(target, Compression::default());
    match io::copy(&mut source, &mut encoder).and_then(|_| encoder.finish()?.sync_all()) {
        Ok(()) => fs::remove_file(plain),
        Err(error) => remove(compressed).and(Err(error)),
    }
}
