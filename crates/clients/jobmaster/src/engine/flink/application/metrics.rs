//! Turns on the plugin's `MetricsReporter` in a process of an application, and reads the report that it writes.
//!
//! The reporter opens no port. It replaces a file among the attempt's temporary files, which are deleted when the attempt
//! ends. The node passes the file to a dispatcher, which masks and converts it.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::Duration;

use client_runtime::node_api::MAX_FLINK_METRICS_BYTES;
use job_guard::spec::AttemptDir;

use crate::engine::flink::conf::Setting;

const NAME: &str = "metastore";
const ENABLED_KEY: &str = "metrics.reporter.metastore.enabled";
const FACTORY_KEY: &str = "metrics.reporter.metastore.factory.class";
/// If this key is set, Flink starts only the reporters that it lists.
const LIST_KEY: &str = "metrics.reporters";
const FACTORY: &str = "metastore.flink.MetricsReporterFactory";

const REPORT_FILE: &str = "metastore-metrics.json";
/// A file in the launch directory that says that the attempt has the reporter. Unlike the report, the job cannot write it.
const MARKER_FILE: &str = "reports-metrics";
/// It divides the usual scrape intervals, so that successive scrapes are equally old and rates do not oscillate.
const INTERVAL: &str = "5 s";
const MAX_AGE: Duration = Duration::from_secs(30);

/// Returns the reporter's settings, or none if it is turned off. `tmp` is the directory of
/// temporary files as the process sees it.
pub(super) fn settings(
    installation: &BTreeMap<String, String>,
    run: &BTreeMap<String, String>,
    tmp: &Path,
) -> Result<Vec<Setting>, String> {
    let get = |key| run.get(key).or_else(|| installation.get(key)).map(|value| value.trim());
    let is_enabled: bool = (get(ENABLED_KEY).unwrap_or("true").to_ascii_lowercase().parse())
        .map_err(|_| format!("{ENABLED_KEY}: expected true or false"))?;
    // A user's reporter may have the same name.
    let is_taken = get(FACTORY_KEY).is_some_and(|factory| factory != FACTORY);
    if !is_enabled || is_taken {
        return Ok(Vec::new());
    }
    let mut settings = vec![
        (FACTORY_KEY.to_owned(), FACTORY.to_owned()),
        (format!("metrics.reporter.{NAME}.interval"), INTERVAL.to_owned()),
        (format!("metrics.reporter.{NAME}.file"), tmp.join(REPORT_FILE).display().to_string()),
    ];
    let listed = get(LIST_KEY).filter(|names| !names.is_empty());
    settings.extend(listed.map(|names| (LIST_KEY.to_owned(), format!("{names},{NAME}"))));
    Ok(settings)
}

/// Records that the attempt's process has the reporter.
pub(super) fn mark(dir: &AttemptDir) -> io::Result<()> {
    fs::write(dir.launch_dir().join(MARKER_FILE), "")
}

/// Returns the attempt's current report, `None` if it runs without the reporter, or else why it has no report.
pub(crate) fn read(dir: &AttemptDir) -> Result<Option<Vec<u8>>, String> {
    if !dir.launch_dir().join(MARKER_FILE).exists() {
        return if dir.launch_dir().exists() { Ok(None) } else { Err("the process is not running".into()) };
    }
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => "the process has not reported any metrics yet".to_owned(),
        _ => format!("failed to read the report: {error}"),
    };
    // The job can put a link to one of the node's files there, or a pipe that never opens.
    let mut options = OpenOptions::new();
    options.read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK);
    let file = options.open(dir.tmp_dir().join(REPORT_FILE)).map_err(failed)?;
    let metadata = file.metadata().map_err(failed)?;
    if !metadata.is_file() || metadata.nlink() > 1 {
        return Err("the report is not a regular file with one link".into());
    }
    let age = metadata.modified().map_err(failed)?.elapsed().unwrap_or_else(|ahead| ahead.duration());
    if age > MAX_AGE {
        return Err(format!("the last report is {} s old; the process may be frozen", age.as_secs()));
    }
    let mut report = Vec::new();
    file.take(MAX_FLINK_METRICS_BYTES as u64 + 1).read_to_end(&mut report).map_err(failed)?;
    if report.len() > MAX_FLINK_METRICS_BYTES {
        return Err(format!("the report exceeds {MAX_FLINK_METRICS_BYTES} bytes"));
    }
    Ok(Some(report))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings_with(
        installation: &[(&str, &str)],
        run: &[(&str, &str)],
    ) -> Result<BTreeMap<String, String>, String> {
        let map = |pairs: &[(&str, &str)]| {
            pairs.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect()
        };
        settings(&map(installation), &map(run), Path::new("/tmp")).map(BTreeMap::from_iter)
    }

    #[test]
    fn the_reporter_is_added_unless_it_is_turned_off() {
        assert!(!settings_with(&[], &[]).unwrap().contains_key(LIST_KEY));
        assert_eq!(settings_with(&[(LIST_KEY, "jmx")], &[]).unwrap()[LIST_KEY], "jmx,metastore");
        assert!(!settings_with(&[(ENABLED_KEY, "false")], &[(ENABLED_KEY, "True")]).unwrap().is_empty());
        assert!(settings_with(&[(ENABLED_KEY, "false")], &[]).unwrap().is_empty());
        assert!(settings_with(&[], &[(FACTORY_KEY, "their.Factory")]).unwrap().is_empty());
        assert!(settings_with(&[], &[(ENABLED_KEY, "off")]).unwrap_err().contains("true or false"));
    }
}
