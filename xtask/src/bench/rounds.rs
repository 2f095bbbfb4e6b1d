//! Repeats the rounds of a benchmark until each median has the requested number of samples. A round is one measurement of
//! a case, such as a workload. It counts only if it is "quiet": no unrelated process disturbed it.

/// A case gets at most this many attempts per requested round.
const MAX_ATTEMPTS_PER_ROUND: usize = 4;

pub(crate) enum Round {
    Quiet,
    /// Unrelated processes used too much CPU.
    Disturbed,
    /// A server other than Metastore failed.
    Failed,
}

#[derive(Clone, Copy, Default)]
struct Counts {
    quiet: usize,
    failed: usize,
}

/// Measures the cases in turns until each has had `required` quiet rounds. `measure` gets the round's number, from 1.
pub(crate) fn repeat<C>(
    cases: &[C],
    required: usize,
    mut measure: impl FnMut(&C, usize) -> anyhow::Result<Round>,
) -> anyhow::Result<()> {
    let mut by_case = vec![Counts::default(); cases.len()];
    for _ in 0..required.saturating_mul(MAX_ATTEMPTS_PER_ROUND) {
        for (case, counts) in cases.iter().zip(&mut by_case).filter(|(_, counts)| counts.quiet < required) {
            match measure(case, counts.quiet + 1)? {
                Round::Quiet => counts.quiet += 1,
                Round::Disturbed => {}
                Round::Failed => counts.failed += 1,
            }
        }
    }
    if let Some(shortfall) = shortfall(&by_case, required) {
        eprintln!("{shortfall}");
    }
    Ok(())
}

/// Returns a warning with advice if some cases have too few quiet rounds.
fn shortfall(by_case: &[Counts], required: usize) -> Option<String> {
    let incomplete: Vec<_> = by_case.iter().filter(|counts| counts.quiet < required).collect();
    let advice = match incomplete.iter().map(|counts| counts.failed).sum::<usize>() {
        0 => "repeat it on a quieter machine".to_owned(),
        failed => format!("a server failed in {failed} of their rounds, see above"),
    };
    let count = incomplete.len();
    (count > 0).then(|| format!("{count} measurements had fewer than {required} quiet rounds: {advice}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Requests two rounds of the cases `a` and `b`, and returns each attempt as its case and round, such as `a1`.
    fn attempts(is_disturbed: impl Fn(usize) -> bool) -> Vec<String> {
        let mut attempts = Vec::new();
        let measure = |case: &char, round| {
            attempts.push(format!("{case}{round}"));
            Ok(if is_disturbed(attempts.len()) { Round::Disturbed } else { Round::Quiet })
        };
        repeat(&['a', 'b'], 2, measure).unwrap();
        attempts
    }

    #[test]
    fn a_disturbed_round_is_repeated() {
        assert_eq!(attempts(|attempt| attempt == 2), ["a1", "b1", "a2", "b1", "b2"]);
    }

    #[test]
    fn the_warning_distinguishes_a_failed_server_from_a_busy_machine() {
        let warning =
            |quiet, failed| shortfall(&[Counts { quiet, failed }, Counts { quiet: 5, failed: 1 }], 5);
        assert_eq!(warning(5, 2), None);
        assert!(warning(4, 0).unwrap().ends_with("repeat it on a quieter machine"));
        assert!(warning(4, 16).unwrap().ends_with("a server failed in 16 of their rounds, see above"));
    }

    #[test]
    fn attempts_are_limited_on_a_machine_that_is_never_quiet() {
        assert_eq!(attempts(|_| true), ["a1", "b1"].repeat(2 * MAX_ATTEMPTS_PER_ROUND));
    }
}
