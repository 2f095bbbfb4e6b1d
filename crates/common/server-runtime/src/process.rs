//! Exports the standard `process_*` metrics of Prometheus clients, read from `/proc` on each scrape.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

/// Collects the CPU, memory and file descriptor usage of this process.
#[derive(Debug)]
pub(crate) struct Process;

/// One reading of the process's resource usage.
#[derive(Debug, PartialEq)]
struct Usage {
    cpu_seconds: f64,
    /// Start time, in seconds since the Unix epoch.
    start_seconds: f64,
    virtual_bytes: u64,
    resident_bytes: u64,
    open_files: u64,
    /// -1 if there is no limit.
    max_files: i64,
}

impl Collector for Process {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        // Without /proc these metrics are omitted.
        let Some(usage) = read() else { return Ok(()) };
        let cpu = ConstCounter::new(usage.cpu_seconds);
        let help = "User and system CPU time of the process, in seconds";
        cpu.encode(encoder.encode_descriptor("process_cpu_seconds", help, None, cpu.metric_type())?)?;
        for (name, help, value) in [
            (
                "process_start_time_seconds",
                "Start time of the process, in seconds since the Unix epoch",
                usage.start_seconds,
            ),
            ("process_virtual_memory_bytes", "Virtual memory size in bytes", usage.virtual_bytes as f64),
            ("process_resident_memory_bytes", "Resident memory size in bytes", usage.resident_bytes as f64),
            ("process_open_fds", "Open file descriptors", usage.open_files as f64),
            ("process_max_fds", "Maximum number of open file descriptors", usage.max_files as f64),
        ] {
            let gauge = ConstGauge::new(value);
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }
        Ok(())
    }
}

fn read() -> Option<Usage> {
    let (stat, all) =
        (std::fs::read_to_string("/proc/self/stat").ok()?, std::fs::read_to_string("/proc/stat").ok()?);
    let booted: f64 = all.lines().find_map(|line| line.strip_prefix("btime "))?.parse().ok()?;
    let ticks = rustix::param::clock_ticks_per_second() as f64;
    // The command name in parentheses may contain any character. Field 3 is the first one after it.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    Some(Usage {
        cpu_seconds: (field(14)? + field(15)?) as f64 / ticks,
        start_seconds: booted + field(22)? as f64 / ticks,
        virtual_bytes: field(23)?,
        resident_bytes: field(24)? * rustix::param::page_size() as u64,
        open_files: std::fs::read_dir("/proc/self/fd").ok()?.count() as u64,
        max_files: limit.map_or(-1, |limit| i64::try_from(limit).unwrap_or(i64::MAX)),
    })
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime, UNIX_EPOCH};

    use super::*;

    #[test]
    fn the_kernels_figures_are_of_this_process() {
        let usage = read().unwrap();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        let age = now.saturating_sub(Duration::from_secs_f64(usage.start_seconds));
        assert!(age < Duration::from_secs(24 * 3600), "{usage:?}");
        assert!(usage.resident_bytes > 100_000 && usage.resident_bytes < usage.virtual_bytes, "{usage:?}");
        assert!(usage.open_files >= 3 && usage.max_files >= usage.open_files as i64, "{usage:?}");
        // Other tests can close their files between two readings.
        let counts_new_files = (0..100).any(|_| {
            let before = read().unwrap().open_files;
            let _files = [(); 5].map(|()| std::fs::File::open("/proc/self/stat").unwrap());
            read().unwrap().open_files >= before + 5
        });
        assert!(counts_new_files, "five more open files were never counted");
    }
}
