//! Defines what a process and the store's leader exchange, as JSON in the metadata of etcd's `Status` call.
//!
//! A *lead* is a clock's reading minus that of the leader's monotonic clock. It is constant until the clock steps, so
//! a ballot stays valid however long it is in transit or in the tally.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The key of the gRPC metadata that has the [`Query`] and the [`Verdict`]. A store that does not know it ignores it.
pub const METADATA_KEY: &str = "metastore-clock-bin";

/// The kind of process that a clock belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// A member of the store.
    Replica,
    /// A dispatcher, which may also act as a node.
    Dispatcher,
    /// A node.
    Node,
}

impl Role {
    /// Returns the name that JSON and messages use.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Replica => "replica",
            Self::Dispatcher => "dispatcher",
            Self::Node => "node",
        }
    }
}

/// A process whose clock counts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Voter {
    /// Its role.
    pub role: Role,
    /// Its `node.name`, or its name as a member.
    pub name: String,
}

/// A request for the cluster's time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Query {
    /// The caller's clock.
    pub ballot: Option<Ballot>,
    /// True if the verdict is to have the [`Agreement`].
    pub wants_agreement: bool,
}

/// One process's clock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ballot {
    /// The process.
    pub voter: Voter,
    /// Identifies its host.
    pub host: u64,
    /// The tally against whose clock the leads were measured. Another tally ignores the ballot.
    pub tally: u64,
    /// The lead of its wall clock.
    pub wall_lead_ms: i64,
    /// The lead of its calendar, if that is settled.
    pub calendar_lead_ms: Option<i64>,
}

/// The leader's response to a [`Query`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// The id of the leader's tally.
    pub tally: u64,
    /// The leader's monotonic clock.
    pub leader_ms: i64,
    /// The lead of the calendar, or `None` before the first ballot.
    pub calendar_lead_ms: Option<i64>,
    /// False while the ballots of a cluster that has just started are still arriving.
    pub is_settled: bool,
    /// Steady time.
    pub steady_ms: u64,
    /// Which clocks disagree, if the query has asked for that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agreement: Option<Agreement>,
}

/// How well the clocks of a cluster agree.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Agreement {
    /// True if no time has more than half of the hosts, so that the listed clocks may be the right ones.
    pub is_split: bool,
    /// The first processes whose clocks differ from the calendar.
    pub wrong: Vec<WrongClock>,
    /// The number of further ones.
    pub unlisted: usize,
    /// The number of dispatchers and nodes that have voted recently, whether or not they are registered.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub members: usize,
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}

/// A process whose clock differs from the calendar.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrongClock {
    /// The process.
    pub voter: Voter,
    /// By how much its clock is ahead.
    pub offset_ms: i64,
}

impl fmt::Display for WrongClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Voter { role, name } = &self.voter;
        write!(f, "the clock of {} {name} is {}", role.as_str(), describe_offset(self.offset_ms))
    }
}

/// Describes an offset by its two largest units, as in `2h5m ahead` or `30s behind`.
pub fn describe_offset(offset_ms: i64) -> String {
    let seconds = (offset_ms.unsigned_abs() + 500) / 1000;
    let units =
        [(seconds / 86_400, 'd'), (seconds / 3600 % 24, 'h'), (seconds / 60 % 60, 'm'), (seconds % 60, 's')];
    let largest = units.iter().skip_while(|(count, _)| *count == 0).take(2).filter(|(count, _)| *count > 0);
    let span: String = largest.map(|(count, unit)| format!("{count}{unit}")).collect();
    format!(
        "{} {}",
        if span.is_empty() { "0s" } else { &span },
        if offset_ms < 0 { "behind" } else { "ahead" }
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_messages_keep_their_form() {
        fn assert_kept<T: Serialize + serde::de::DeserializeOwned>(json: &str) {
            assert_eq!(serde_json::to_string(&serde_json::from_str::<T>(json).unwrap()).unwrap(), json);
        }
        let lines: Vec<_> = include_str!("../testdata/messages.jsonl").lines().collect();
        assert_kept::<Query>(lines[0]);
        assert_kept::<Verdict>(lines[1]);
    }

    #[test]
    fn an_offset_has_its_two_largest_units_and_its_direction() {
        for (offset_ms, text) in [
            (599_998, "10m ahead"),
            (-30_004, "30s behind"),
            (7_530_000, "2h5m ahead"),
            (-86_401_000, "1d behind"),
            (0, "0s ahead"),
        ] {
            assert_eq!(describe_offset(offset_ms), text);
        }
    }
}
