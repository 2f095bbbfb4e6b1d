//! Rounds that others disturbed are made up for, so that a median is of as many as were asked for.

/// A case is tried at most so many times as often as it is wanted.
const PATIENCE: usize = 4;

/// How a round of one case went.
pub enum Round {
    /// It counts.
    Quiet,
    /// Others had too much of the machine.
    Disturbed,
    /// A server that ours is compared with did not get through it.
    Failed,
}

/// How the rounds of one case went so far.
#[derive(Clone, Copy, Default)]
struct Tally {
    quiet: usize,
    failed: usize,
}

/// Measures the cases in turns until each has had `wanted` quiet rounds, which are numbered from 1.
pub fn make<C>(
    cases: &[C],
    wanted: usize,
    mut measure: impl FnMut(&C, usize) -> anyhow::Result<Round>,
) -> anyhow::Result<()> {
    let mut tallies = vec![Tally::default(); cases.len()];
    for _ in 0..wanted.saturating_mul(PATIENCE) {
        for (case, tally) in cases.iter().zip(&mut tallies).filter(|(_, tally)| tally.quiet < wanted) {
            match measure(case, tally.quiet + 1)? {
                Round::Quiet => tally.quiet += 1,
                Round::Disturbed => {}
                Round::Failed => tally.failed += 1,
            }
        }
    }
    if let Some(shortfall) = shortfall(&tallies, wanted) {
        eprintln!("{shortfall}");
    }
    Ok(())
}

/// Why some cases have too few rounds, and what to do; nothing if none has.
fn shortfall(tallies: &[Tally], wanted: usize) -> Option<String> {
    let short: Vec<_> = tallies.iter().filter(|tally| tally.quiet < wanted).collect();
    let advice = match short.iter().map(|tally| tally.failed).sum::<usize>() {
        0 => "repeat it on a quieter machine".to_owned(),
        failed => format!("a server failed in {failed} of their rounds, see above"),
    };
    let count = short.len();
    (count > 0).then(|| format!("{count} of the measurements had fewer than {wanted} quiet rounds: {advice}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rounds that are tried if two of each case are wanted.
    fn tried(is_disturbed: impl Fn(usize) -> bool) -> Vec<String> {
        let mut tried = Vec::new();
        let measure = |case: &char, round| {
            tried.push(format!("{case}{round}"));
            Ok(if is_disturbed(tried.len()) { Round::Disturbed } else { Round::Quiet })
        };
        make(&['a', 'b'], 2, measure).unwrap();
        tried
    }

    #[test]
    fn a_disturbed_round_is_made_up_for() {
        assert_eq!(tried(|number| number == 2), ["a1", "b1", "a2", "b1", "b2"]);
    }

    #[test]
    fn the_machine_is_not_blamed_for_a_server_that_failed() {
        let told = |quiet, failed| shortfall(&[Tally { quiet, failed }, Tally { quiet: 5, failed: 1 }], 5);
        assert_eq!(told(5, 2), None);
        assert!(told(4, 0).unwrap().ends_with("repeat it on a quieter machine"));
        assert!(told(4, 16).unwrap().ends_with("a server failed in 16 of their rounds, see above"));
    }

    #[test]
    fn it_ends_on_a_machine_that_is_never_quiet() {
        assert_eq!(tried(|_| true), ["a1", "b1"].repeat(2 * PATIENCE));
    }
}
