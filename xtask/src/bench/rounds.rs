//! Rounds that others disturbed are made up for, so that a median is of as many as were asked for.

/// A case is tried at most so many times as often as it is wanted.
const PATIENCE: usize = 4;

/// How a round of one case went.
pub enum Round {
    /// It counts.
    Quiet,
    /// Others had too much of the machine.
    Disturbed,
}

/// Measures the cases in turns until each has had `wanted` quiet rounds, which are numbered from 1.
pub fn make<C>(
    cases: &[C],
    wanted: usize,
    mut measure: impl FnMut(&C, usize) -> anyhow::Result<Round>,
) -> anyhow::Result<()> {
    let mut quiet = vec![0; cases.len()];
    for _ in 0..wanted.saturating_mul(PATIENCE) {
        for (case, quiet) in cases.iter().zip(&mut quiet).filter(|(_, quiet)| **quiet < wanted) {
            match measure(case, *quiet + 1)? {
                Round::Quiet => *quiet += 1,
                Round::Disturbed => {}
            }
        }
    }
    let short = quiet.iter().filter(|quiet| **quiet < wanted).count();
    if short > 0 {
        eprintln!(
            "{short} of the measurements had fewer than {wanted} quiet rounds: repeat it on a quieter machine"
        );
    }
    Ok(())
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
    fn it_ends_on_a_machine_that_is_never_quiet() {
        assert_eq!(tried(|_| true), ["a1", "b1"].repeat(2 * PATIENCE));
    }
}
