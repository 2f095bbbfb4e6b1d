//! Determines whether the store has a quorum, and how many more failures it tolerates.

use std::fmt;

use super::{Replica, Verdict};

/// The health of the store's voting members.
#[derive(Debug, Clone, Copy)]
pub struct Quorum {
    /// A linearizable read succeeded, which proves a quorum even if this client cannot reach all of it.
    serves: bool,
    voters: usize,
    /// Voters that responded.
    up: usize,
}

impl Quorum {
    /// Counts the voters. `serves` is whether a linearizable read succeeded.
    pub fn of(replicas: &[Replica], serves: bool) -> Self {
        let voters = replicas.iter().filter(|replica| replica.is_voter);
        Self { serves, voters: voters.clone().count(), up: voters.filter(|it| it.error.is_none()).count() }
    }

    /// Returns the verdict on the voting members alone.
    pub fn verdict(self) -> Verdict {
        match self.serves {
            true if self.all_respond() => Verdict::Healthy,
            true => Verdict::Degraded,
            false if self.up < self.required() => Verdict::NoQuorum,
            false => Verdict::Unavailable,
        }
    }

    /// Returns the name of [`Self::verdict`].
    pub fn as_str(self) -> &'static str {
        self.verdict().as_str()
    }

    /// True if the store serves reads and every voter responds.
    pub fn is_healthy(self) -> bool {
        self.verdict() == Verdict::Healthy
    }

    pub(super) fn all_respond(self) -> bool {
        self.up == self.voters
    }

    fn required(self) -> usize {
        self.voters / 2 + 1
    }

    /// Describes how many voters respond, and the consequence.
    pub(super) fn detail(self) -> String {
        let (Self { serves, voters, up }, required) = (self, self.required());
        let consequence = match (serves, up.checked_sub(required)) {
            (true, Some(0)) => "the cluster serves requests but tolerates no further failure",
            (true, Some(1)) => "the cluster serves requests and tolerates 1 more failure",
            (true, Some(spare)) => {
                &format!("the cluster serves requests and tolerates {spare} more failures")
            }
            (true, None) => "the cluster serves requests, so this client cannot reach some live members",
            (false, None) => "the cluster cannot serve writes or linearizable reads",
            (false, Some(_)) => {
                "no endpoint served a linearizable read: check the election and the peer network"
            }
        };
        format!("{up} of {voters} voting members respond and {required} are required; {consequence}")
    }
}

impl fmt::Display for Quorum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.as_str(), self.detail())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn degraded_and_no_quorum_have_different_verdicts() {
        for (serves, up, voters, word, detail) in [
            (true, 3, 3, "healthy", "tolerates 1 more failure"),
            (true, 2, 3, "degraded", "no further failure"),
            (false, 1, 3, "no quorum", "1 of 3 voting members respond and 2 are required"),
            (true, 4, 5, "degraded", "tolerates 1 more failure"),
            (true, 3, 5, "degraded", "no further failure"),
            (false, 2, 5, "no quorum", "3 are required"),
            (false, 2, 4, "no quorum", "3 are required"),
            (false, 3, 3, "unavailable", "peer network"),
            (true, 1, 3, "degraded", "cannot reach"),
        ] {
            let text = Quorum { serves, voters, up }.to_string();
            assert!(text.starts_with(word) && text.contains(detail), "{text}");
        }
    }
}
