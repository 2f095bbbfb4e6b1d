//! Collects latency percentiles, and reads CPU, memory and disk usage from `/proc` and `/sys`.

use std::time::Duration;

use crate::process_faults::children;

/// Latency samples of one operation.
#[derive(Debug, Default)]
pub struct Latencies(Vec<Duration>);

impl Latencies {
    /// Records a sample.
    pub fn push(&mut self, duration: Duration) {
        self.0.push(duration);
    }

    /// Returns the number of samples.
    pub const fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns the nearest-rank percentile, or zero without samples.
    pub fn percentile(&self, percent: usize) -> Duration {
        let mut sorted = self.0.clone();
        sorted.sort_unstable();
        let rank = (sorted.len() * percent).div_ceil(100).max(1);
        sorted.get(rank - 1).copied().unwrap_or_default()
    }

    /// Formats a summary such as `p50 1.2 ms, p99 3.4 ms (of 100)`.
    pub fn summary(&self) -> String {
        format!("p50 {}, p99 {} (of {})", ms(self.percentile(50)), ms(self.percentile(99)), self.0.len())
    }
}

impl Extend<Duration> for Latencies {
    fn extend<T: IntoIterator<Item = Duration>>(&mut self, samples: T) {
        self.0.extend(samples);
    }
}

impl IntoIterator for Latencies {
    type Item = Duration;
    type IntoIter = std::vec::IntoIter<Duration>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

/// Formats a duration such as `1.2 ms`.
pub fn ms(duration: Duration) -> String {
    format!("{:.1} ms", duration.as_secs_f64() * 1e3)
}

/// Divides two durations. A zero denominator counts as 1 ns.
pub fn ratio(numerator: Duration, denominator: Duration) -> f64 {
    numerator.as_secs_f64() / denominator.as_secs_f64().max(1e-9)
}

/// Returns a process's user and system CPU time without its children's, or zero if it has exited.
pub fn cpu(pid: u32) -> Duration {
    stat_ticks(pid, USER_TIME_FIELD).iter().sum()
}

/// Returns the user-mode part of [`cpu`].
pub fn user_cpu(pid: u32) -> Duration {
    stat_ticks(pid, USER_TIME_FIELD)[0]
}

/// Returns the CPU time of a process and of all its descendants, whether they run or have exited. The time of exited
/// descendants has a resolution of 10 ms, and the rest is exact.
pub fn cpu_with_descendants(pid: u32) -> Duration {
    let exited: Duration = stat_ticks(pid, CHILDREN_USER_TIME_FIELD).iter().sum();
    let running: Duration = children(pid).into_iter().map(cpu_with_descendants).sum();
    exact_cpu(pid).unwrap_or_default() + exited + running
}

fn exact_cpu(pid: u32) -> Option<Duration> {
    let (pid, mut clock) = (pid.try_into().ok()?, 0);
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: each call only writes to a local variable of the type that it expects.
    let is_read = unsafe {
        libc::clock_getcpuclockid(pid, &raw mut clock) == 0 && libc::clock_gettime(clock, &raw mut time) == 0
    };
    is_read.then(|| Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
}

/// Returns the exact CPU time of this process, and of the descendants that it has waited for.
pub fn own_cpu_with_exited_children() -> Duration {
    let usage_of = |scope| {
        // SAFETY: `rusage` has only integers, so zeros are valid, and the call only writes to it.
        let usage = unsafe {
            let mut usage: libc::rusage = std::mem::zeroed();
            libc::getrusage(scope, &raw mut usage);
            usage
        };
        [usage.ru_utime, usage.ru_stime]
    };
    let times = [libc::RUSAGE_SELF, libc::RUSAGE_CHILDREN].into_iter().flat_map(usage_of);
    times.map(|time| Duration::new(time.tv_sec as u64, time.tv_usec as u32 * 1000)).sum()
}

/// Fields of `/proc/PID/stat`, counted from 1. The system time follows each.
const USER_TIME_FIELD: usize = 14;
const CHILDREN_USER_TIME_FIELD: usize = 16;

/// Returns two consecutive times of `/proc/PID/stat`.
fn stat_ticks(pid: u32, first_field: usize) -> [Duration; 2] {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // Field 2, the name in brackets, may contain spaces. Start after it, at field 3.
    let mut fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(first_field - 3);
    [(); 2].map(|()| parse_ticks(fields.next()))
}

/// Parses a number of clock ticks, which Linux reports at 100 Hz.
fn parse_ticks(field: Option<&str>) -> Duration {
    Duration::from_millis(field.and_then(|text| text.parse::<u64>().ok()).unwrap_or(0) * 10)
}

/// Returns the whole machine's user CPU time and steal time.
pub fn machine_cpu() -> [Duration; 2] {
    let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let fields: Vec<&str> = stat.lines().next().unwrap_or_default().split_whitespace().collect();
    let ticks = |field: usize| parse_ticks(fields.get(field).copied());
    let (user, nice, steal) = (ticks(1), ticks(2), ticks(8));
    [user + nice, steal]
}

/// Returns the bytes written to all physical disks. `/proc/PID/io` would overcount, because it charges a whole large
/// folio for each write to the page cache.
pub fn disk_bytes_written() -> u64 {
    const SECTORS_WRITTEN_FIELD: usize = 6;
    let disks = std::fs::read_dir("/sys/block").into_iter().flatten().flatten();
    // These devices are backed by other disks or by memory.
    let is_physical =
        |name: &str| !["loop", "ram", "zram", "dm-", "md"].iter().any(|other| name.starts_with(other));
    let disks = disks.filter(|disk| is_physical(&disk.file_name().to_string_lossy()));
    let sectors = disks.filter_map(|disk| {
        let stat = std::fs::read_to_string(disk.path().join("stat")).ok()?;
        stat.split_whitespace().nth(SECTORS_WRITTEN_FIELD)?.parse::<u64>().ok()
    });
    // The kernel counts 512-byte sectors, whatever the disk's sector size.
    sectors.sum::<u64>() * 512
}

/// Returns the resident set size, which counts shared pages in full.
pub fn rss_mib(pid: u32) -> f64 {
    proc_field_kib(pid, "status", "VmRSS:") / 1024.0
}

/// Returns the proportional set size, which divides shared pages among the processes that map them.
pub fn pss_mib(pid: u32) -> f64 {
    proc_field_kib(pid, "smaps_rollup", "Pss:") / 1024.0
}

fn proc_field_kib(pid: u32, file: &str, name: &str) -> f64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    line.and_then(|rest| rest.split_whitespace().next()?.parse().ok()).unwrap_or(0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_use_the_nearest_rank() {
        let mut samples = Latencies::default();
        assert_eq!(samples.percentile(99), Duration::ZERO);
        samples.extend((1..=200).rev().map(Duration::from_millis));
        let percentile_ms = |percent| samples.percentile(percent).as_millis();
        assert_eq!((percentile_ms(50), percentile_ms(99), percentile_ms(100)), (100, 198, 200));
    }

    #[test]
    fn reports_memory_and_cpu_time_of_this_process() {
        let pid = std::process::id();
        assert!(rss_mib(pid) > 1.0 && pss_mib(pid) > 0.1);
        assert_eq!(cpu(0), Duration::ZERO, "no process has the PID 0");
        let mut sum = 0_u64;
        while user_cpu(pid) == Duration::ZERO {
            sum = std::hint::black_box(sum + 1);
        }
        assert!(user_cpu(pid) <= cpu(pid) && user_cpu(pid) <= machine_cpu()[0]);
        assert!(user_cpu(pid) / 2 <= cpu_with_descendants(pid));
        assert!(user_cpu(pid) / 2 <= own_cpu_with_exited_children());
    }
}
