//! Samples the resource usage of each server process during the soak test, and records it in memory and in a CSV file.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use testkit::Cluster;

use crate::graph::Panel;

/// The sampled metrics, in column order.
pub const METRICS: [&str; 4] = ["resident KiB", "KiB on disk", "descriptors", "threads"];

/// One sample of one process: the time in seconds, and the value of each metric.
pub type Sample = (f64, [f64; METRICS.len()]);

/// The samples of all processes of a cluster.
pub struct Samples {
    /// Each process's samples in time order, by process name.
    pub by_process: BTreeMap<String, Vec<Sample>>,
    file: File,
}

impl Samples {
    /// Creates or truncates the CSV file, and writes its header.
    pub fn new(path: &Path) -> Result<Self> {
        let mut file = File::create(path).with_context(|| format!("creating {}", path.display()))?;
        writeln!(file, "seconds,process,resident_kib,disk_kib,descriptors,threads")?;
        Ok(Self { by_process: BTreeMap::new(), file })
    }

    /// Takes one sample of every process. Fails if a process has exited.
    pub fn sample(&mut self, time: Duration, cluster: &Cluster) -> Result<()> {
        for (name, pid) in &cluster.pids {
            let metrics = measure(*pid, &cluster.path().join(name))
                .with_context(|| format!("{name} is gone, see {}", cluster.path().display()))?;
            let seconds = time.as_secs_f64();
            let [memory, disk, descriptors, threads] = metrics;
            writeln!(self.file, "{seconds:.0},{name},{memory},{disk:.0},{descriptors},{threads}")?;
            self.by_process.entry(name.clone()).or_default().push((seconds, metrics));
        }
        Ok(())
    }

    /// Returns one panel of a graph for each metric, with a line for each process.
    pub fn panels(&self) -> Vec<Panel> {
        let lines_of = |column: usize| {
            let points =
                |series: &Vec<Sample>| series.iter().map(|(x, values)| (*x, values[column])).collect();
            self.by_process.iter().map(|(name, samples)| (name.clone(), points(samples))).collect()
        };
        let minutes = self.by_process.values().flatten().map(|(time, _)| time / 60.0).fold(0.0, f64::max);
        let panel = |(column, metric): (usize, &&str)| Panel {
            title: (*metric).to_owned(),
            x_label: format!("{minutes:.0} minutes"),
            lines: lines_of(column),
        };
        METRICS.iter().enumerate().map(panel).collect()
    }
}

fn measure(pid: u32, directory: &Path) -> Result<[f64; METRICS.len()]> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let field = |name: &str| -> Result<f64> {
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        let value = line.and_then(|rest| rest.split_whitespace().next());
        Ok(value.with_context(|| format!("no {name} in the status"))?.parse()?)
    };
    let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd"))?.count();
    Ok([field("VmRSS:")?, disk_bytes(directory) as f64 / 1024.0, descriptors as f64, field("Threads:")?])
}

/// Returns the total size of the files under a directory. Files that are deleted during the scan count as 0.
fn disk_bytes(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let bytes = entries.map(|entry| match entry.metadata() {
        Ok(data) if data.is_dir() => disk_bytes(&entry.path()),
        Ok(data) => data.len(),
        Err(_) => 0,
    });
    bytes.sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_metrics_of_this_process_are_read() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("below")).unwrap();
        std::fs::write(directory.path().join("below/file"), [0; 2048]).unwrap();
        let [memory, disk, descriptors, threads] = measure(std::process::id(), directory.path()).unwrap();
        assert!(memory > 100.0 && descriptors >= 3.0 && threads >= 1.0);
        assert_eq!(disk, 2.0);
        assert!(measure(u32::MAX, directory.path()).is_err());
    }
}
