//! Determines whether the store has a quorum, and how many more failures it tolerates.

use std::fmt;

use super::{ClusterVerdict, Replica};

/// The health of the store's voting members.
#[derive(Debug, Clone, Copy)]
pub struct Quorum {
    /// A linearizable read succeeded, which proves a quorum even if this client cannot reach all of it.
    serves: bool,
    voters: usize,
    /// Voters that responded, and report no problem.
    up: usize,
    /// True if a voter responded with a problem.
    has_problems: bool,
}

impl Quorum {
    /// Counts the voters. `serves` is whether a linearizable read succeeded.
    pub fn of(replicas: &[Replica], serves: bool) -> Self {
        let voters = replicas.iter().filter(|replica| replica.is_voter);
        let up = voters.clone().filter(|it| it.error.is_none() && it.problem.is_none()).count();
        let has_problems = voters.clone().any(|it| it.problem.is_some());
        Self { serves, voters: voters.count(), up, has_problems }
    }

    /// Returns the verdict on the voting members alone.
    pub fn verdict(self) -> ClusterVerdict {
        match self.serves {
            true if self.all_respond() => ClusterVerdict::Healthy,
            true => ClusterVerdict::Degraded,
            false if self.up < self.required() => ClusterVerdict::NoQuorum,
            false => ClusterVerdict::Unavailable,
        }
    }

    /// Returns the name of [`Self::verdict`].
    pub fn as_str(self) -> &'static str {
        self.verdict().as_str()
    }

    /// True if the store serves reads and every voter responds.
    pub fn is_healthy(self) -> bool {
        self.verdict() == ClusterVerdict::Healthy
    }

    pub(super) fn all_respond(self) -> bool {
        self.up == self.voters
    }

    fn required(self) -> usize {
        self.voters / 2 + 1
    }

    /// Describes how many voters respond, and the consequence.
    pub(super) fn detail(self) -> String {
        let (Self { serves, voters, up, has_problems }, required) = (self, self.required());
        let consequence = match (serves, up.checked_sub(required)) {
            (true, Some(0)) => "the cluster serves requests but tolerates no further failure",
            (true, Some(1)) => "the cluster serves requests and tolerates 1 more failure",
            (true, Some(spare)) => {
                &format!("the cluster serves requests and tolerates {spare} more failures")
            }
            (true, None) => "the cluster still served a linearizable read",
            (false, None) => "the cluster cannot serve writes or linearizable reads",
            (false, Some(_)) => {
                "no endpoint served a linearizable read: check the election, the disks and the peer network"
            }
        };
        let state = if has_problems { "are available" } else { "respond" };
        format!("{up} of {voters} voting members {state} and {required} are required; {consequence}")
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
    fn a_member_that_responds_but_cannot_serve_degrades_the_quorum() {
        let replica =
            |problem: Option<&str>| Replica::new("r", true, None).with_problem(problem.map(Into::into));
        let text = Quorum::of(&[replica(None), replica(None), replica(Some("disk full"))], true).to_string();
        assert!(text.starts_with("degraded: 2 of 3 voting members are available"), "{text}");
    }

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
            (true, 1, 3, "degraded", "still served"),
        ] {
            let text = Quorum { serves, voters, up, has_problems: false }.to_string();
            assert!(text.starts_with(word) && text.contains(detail), "{text}");
        }
    }
}
