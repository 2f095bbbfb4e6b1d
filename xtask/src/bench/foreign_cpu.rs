//! Measures "foreign" CPU time: the share of the machine's CPU that unrelated processes use during a benchmark.

use std::fs;

use anyhow::Context as _;

/// The fields of `/proc/PID/stat` between the command name and `utime`.
const FIELDS_BEFORE_UTIME: usize = 11;

/// Cumulative clock ticks of all CPUs; see proc_stat(5) and proc_pid_stat(5).
#[derive(Debug, PartialEq)]
struct Ticks {
    total: f64,
    /// The user time of processes that this one did not start, plus steal time. System time is excluded, because the kernel often
    /// charges disk and network work to no process.
    foreign: f64,
}

impl Ticks {
    fn sample() -> anyhow::Result<Self> {
        let read = |path| fs::read_to_string(path).context(path);
        Self::parse(&read("/proc/stat")?, &read("/proc/self/stat")?).context("parsing /proc/stat")
    }

    fn parse(machine: &str, process: &str) -> Option<Self> {
        let machine @ [user, nice, .., steal] = numbers::<8>(machine, 1)?; // Skips the label `cpu`.
        // The command name, in parentheses, may contain spaces.
        let [own, _, children] = numbers(process.rsplit(')').next()?, FIELDS_BEFORE_UTIME)?; // utime, stime, cutime
        Some(Self { total: machine.iter().sum(), foreign: user + nice + steal - own - children })
    }
}

fn numbers<const N: usize>(text: &str, skipped: usize) -> Option<[f64; N]> {
    let numbers = text.split_whitespace().skip(skipped).take(N).map_while(|field| field.parse().ok());
    numbers.collect::<Vec<_>>().try_into().ok()
}

/// Returns the result of `measure`, and the percentage of CPU time that unrelated processes used meanwhile. `measure` must wait
/// for all its child processes, or they count as unrelated.
pub(crate) fn during<T>(measure: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<(T, f64)> {
    let before = Ticks::sample()?;
    let result = measure()?;
    let after = Ticks::sample()?;
    Ok((result, (after.foreign - before.foreign).max(0.0) / (after.total - before.total).max(1.0) * 100.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steal_time_and_unrelated_processes_are_foreign_but_children_are_not() {
        let machine = "cpu  500 20 100 300 30 0 10 40 0 0\ncpu0 1 2 3";
        let process = "7 (a) b) R 1 7 7 0 -1 4194304 81 0 0 0 5 3 400 90 20 0 1";
        // Foreign: 500 user + 20 nice + 40 steal, less the user time of this process (5) and of its children (400).
        assert_eq!(Ticks::parse(machine, process), Some(Ticks { total: 1000.0, foreign: 155.0 }));
        assert_eq!(Ticks::parse("cpu  500 20", process), None);
    }
}
