//! What each process holds, sample by sample, in memory and as a CSV file.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use testkit::Cluster;

use crate::graph::Panel;

/// What is looked at, in the order of the columns.
pub const FIGURES: [&str; 4] = ["resident KiB", "KiB on disk", "descriptors", "threads"];

/// One look at one process: when, in seconds, and its figures.
pub type Sample = (f64, [f64; FIGURES.len()]);

/// All looks.
pub struct Samples {
    /// By the name of the process, in the order of time.
    pub of: BTreeMap<String, Vec<Sample>>,
    file: File,
}

impl Samples {
    /// None yet; the file is made anew.
    pub fn new(path: &Path) -> Result<Self> {
        let mut file = File::create(path).with_context(|| format!("making {}", path.display()))?;
        writeln!(file, "seconds,process,resident_kib,disk_kib,descriptors,threads")?;
        Ok(Self { of: BTreeMap::new(), file })
    }

    /// Looks at every process. One that is gone is an error.
    pub fn look(&mut self, at: Duration, cluster: &Cluster) -> Result<()> {
        for (name, pid) in &cluster.pids {
            let figures = figures(*pid, &cluster.path().join(name))
                .with_context(|| format!("{name} is gone, see {}", cluster.path().display()))?;
            let seconds = at.as_secs_f64();
            let [memory, disk, descriptors, threads] = figures;
            writeln!(self.file, "{seconds:.0},{name},{memory},{disk:.0},{descriptors},{threads}")?;
            self.of.entry(name.clone()).or_default().push((seconds, figures));
        }
        Ok(())
    }

    /// What is to be drawn.
    pub fn panels(&self) -> Vec<Panel> {
        let line = |column: usize| {
            let points = |of: &Vec<Sample>| of.iter().map(|(at, figures)| (*at, figures[column])).collect();
            self.of.iter().map(|(name, of)| (name.clone(), points(of))).collect()
        };
        let minutes = self.of.values().flatten().map(|(at, _)| at / 60.0).fold(0.0, f64::max);
        let panel = |(column, figure): (usize, &&str)| Panel {
            title: (*figure).to_owned(),
            over: format!("{minutes:.0} minutes"),
            lines: line(column),
        };
        FIGURES.iter().enumerate().map(panel).collect()
    }
}

fn figures(pid: u32, directory: &Path) -> Result<[f64; FIGURES.len()]> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let field = |name: &str| -> Result<f64> {
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        let value = line.and_then(|rest| rest.split_whitespace().next());
        Ok(value.with_context(|| format!("no {name} in the status"))?.parse()?)
    };
    let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd"))?.count();
    Ok([field("VmRSS:")?, disk_bytes(directory) as f64 / 1024.0, descriptors as f64, field("Threads:")?])
}

/// Bytes of the files below a directory. What is deleted meanwhile counts as nothing.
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
    fn this_process_holds_something() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("below")).unwrap();
        std::fs::write(directory.path().join("below/file"), [0; 2048]).unwrap();
        let [memory, disk, descriptors, threads] = figures(std::process::id(), directory.path()).unwrap();
        assert!(memory > 100.0 && descriptors >= 3.0 && threads >= 1.0);
        assert_eq!(disk, 2.0);
        assert!(figures(u32::MAX, directory.path()).is_err());
    }
}
