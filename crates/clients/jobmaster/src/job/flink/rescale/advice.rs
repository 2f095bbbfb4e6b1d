//! Decides when the autoscaler's recommendation or limit is written to the job's record. Each write becomes an event.

use std::time::Duration;

use records::record::{JobScaling, ScalingAdvice};
use records::scaling::{Outcome, Proposal};
use tokio::time::Instant;

use super::slots::Supply;

/// Advice must last this long, so that a savepoint or the restart of a TaskManager is not reported.
const REPORT_AFTER: Duration = Duration::from_secs(20);
/// It must be absent for longer than a restart interrupts the measurements.
const WITHDRAW_AFTER: Duration = Duration::from_secs(180);
/// The shortest time between two recommendations, and between two limits.
const REWORD_AFTER: [Duration; 2] = [Duration::from_secs(600), Duration::from_secs(120)];

pub(super) struct Advice(ScalingAdvice);

impl Advice {
    fn new(text: String, is_limit: bool) -> Self {
        let mut advice = ScalingAdvice::default();
        (advice.text, advice.is_limit) = (text, is_limit);
        Self(advice)
    }

    pub(crate) fn of(outcome: &Outcome, scaling: &JobScaling) -> Option<Self> {
        match (&scaling.policy, &outcome.proposal) {
            (None, _) => None,
            (Some(_), Some(proposal)) if !scaling.applies() => Some(Self::new(proposal.reason(), false)),
            (Some(_), _) => Some(Self::new(outcome.limit.clone()?, true)),
        }
    }

    pub(crate) fn blocked(proposal: &Proposal, obstacle: &str) -> Self {
        Self::new(format!("{} is not possible, because {obstacle}", proposal.reason()), true)
    }

    pub(crate) fn degraded(used: u32, needed: u32, supply: &Supply) -> Self {
        Self::new(format!("the job runs in {used} of its {needed} slots: {}", supply.limit), true)
    }
}

#[derive(Default)]
pub(super) struct Advisor {
    /// The kind of the latest advice, and since when it has been of that kind.
    seen: Option<(Option<bool>, Instant)>,
    written_at: Option<Instant>,
}

impl Advisor {
    /// Returns what is to replace `recorded`, if a write is due.
    pub(crate) fn update(
        &mut self,
        recorded: Option<&ScalingAdvice>,
        current: Option<Advice>,
        now: Instant,
    ) -> Option<Option<ScalingAdvice>> {
        let current = current.map(|advice| advice.0);
        let kind = current.as_ref().map(|advice| advice.is_limit);
        self.seen.take_if(|(seen, _)| *seen != kind);
        let lasted = now - self.seen.get_or_insert((kind, now)).1;
        let is_due = match (recorded, &current) {
            (None, None) => false,
            (Some(_), None) => lasted >= WITHDRAW_AFTER,
            (Some(recorded), Some(current)) if recorded.is_limit == current.is_limit => {
                gist(recorded) != gist(current)
                    && self
                        .written_at
                        .is_none_or(|at| now - at >= REWORD_AFTER[usize::from(current.is_limit)])
            }
            (_, Some(_)) => lasted >= REPORT_AFTER,
        };
        self.written_at = is_due.then_some(now).or(self.written_at);
        is_due.then_some(current)
    }
}

/// Returns the part after the measurements. Only a recommendation's numbers count.
fn gist(advice: &ScalingAdvice) -> String {
    let conclusion = advice.text.rsplit("; ").next().unwrap_or_default();
    conclusion.chars().filter(|letter| !(advice.is_limit && letter.is_ascii_digit())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_that_is_brief_or_differs_only_in_its_measurements_is_not_written() {
        let start = Instant::now();
        let mut advisor = Advisor::default();
        let mut recorded = None;
        for (second, text, expected) in [
            (0, Some("a is 91% busy; 1 to 2"), None),
            (10, None, None),
            (20, Some("a is 92% busy; 1 to 2"), None),
            (40, Some("a is 93% busy; 1 to 2"), Some("a is 93% busy; 1 to 2")),
            (50, Some("a is 99% busy; 1 to 3"), Some("a is 93% busy; 1 to 2")),
            (700, Some("a is 95% busy; 1 to 2"), Some("a is 93% busy; 1 to 2")),
            (710, Some("a is 99% busy; 1 to 3"), Some("a is 99% busy; 1 to 3")),
            (720, None, Some("a is 99% busy; 1 to 3")),
            (900, None, None),
        ] {
            let advice = text.map(|text: &str| Advice::new(text.into(), false));
            if let Some(written) =
                advisor.update(recorded.as_ref(), advice, start + Duration::from_secs(second))
            {
                recorded = written;
            }
            assert_eq!(recorded.as_ref().map(|advice| advice.text.as_str()), expected, "at {second}");
        }
    }
}
