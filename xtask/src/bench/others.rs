//! What others have of the machine during a measurement that takes several programs. Of one load, `load` tells it.

use std::fs;

use anyhow::Context as _;

/// Ticks of all processors so far (proc_stat(5), proc_pid_stat(5)).
#[derive(Debug, PartialEq)]
struct Ticks {
    all: f64,
    /// Of programs that this one did not start, and what the host kept. The kernel's work for a disk or a socket is
    /// often on nobody's account, so it is left out.
    foreign: f64,
}

impl Ticks {
    fn now() -> anyhow::Result<Self> {
        let read = |path| fs::read_to_string(path).context(path);
        Self::parse(&read("/proc/stat")?, &read("/proc/self/stat")?).context("/proc tells no times")
    }

    fn parse(machine: &str, process: &str) -> Option<Self> {
        let machine @ [user, nice, .., steal] = numbers::<8>(machine, 1)?;
        // The name, in brackets, may have spaces in it.
        let [own, _, children] = numbers(process.rsplit(')').next()?, 11)?;
        Some(Self { all: machine.iter().sum(), foreign: user + nice + steal - own - children })
    }
}

fn numbers<const N: usize>(text: &str, skipped: usize) -> Option<[f64; N]> {
    let numbers = text.split_whitespace().skip(skipped).take(N).map_while(|word| word.parse().ok());
    numbers.collect::<Vec<_>>().try_into().ok()
}

/// What `measure` finds, and the percent of the machine that others had meanwhile. It must have waited for all that it
/// started: what still runs counts as foreign.
pub fn during<T>(measure: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<(T, f64)> {
    let before = Ticks::now()?;
    let found = measure()?;
    let after = Ticks::now()?;
    Ok((found, (after.foreign - before.foreign).max(0.0) / (after.all - before.all).max(1.0) * 100.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_and_strangers_are_foreign_and_children_are_not() {
        let machine = "cpu  500 20 100 300 30 0 10 40 0 0\ncpu0 1 2 3";
        let process = "7 (a) b) R 1 7 7 0 -1 4194304 81 0 0 0 5 3 400 90 20 0 1";
        assert_eq!(Ticks::parse(machine, process), Some(Ticks { all: 1000.0, foreign: 155.0 }));
        assert_eq!(Ticks::parse("cpu  500 20", process), None);
    }
}
