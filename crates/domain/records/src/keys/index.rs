//! Defines the segments of index keys.

use kv_client::TypedKey as _;

use super::{JobAssignedKey, JobIndexKey, Part, encode_segment};
use crate::record::JobState;

/// A property by which ended jobs can be listed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Facet {
    /// Every ended job.
    All,
    /// The name of the job's final state.
    State(String),
    /// A label's key and value.
    Label(String, String),
    /// The user who submitted the job.
    Submitter(String),
    /// A node on which an attempt ran.
    Node(String),
    /// The name of the final state of a job with engine `flink`, which its Flink cluster counts too.
    EndedOnFlink(String),
}

impl Facet {
    /// Returns the facet of the jobs that ended in `state`.
    pub fn state(state: JobState) -> Self {
        Self::State(state.as_str().to_owned())
    }

    /// Returns the facet of the jobs with engine `flink` that ended in `state`.
    pub fn ended_on_flink(state: JobState) -> Self {
        Self::EndedOnFlink(state.as_str().to_owned())
    }

    /// Returns the prefix of this facet's entries.
    pub fn prefix(&self) -> String {
        let mut prefix = JobIndexKey::PREFIX.to_owned();
        self.write(&mut prefix);
        prefix + "/"
    }
}

impl Part for Facet {
    fn write(&self, key: &mut String) {
        key.push_str(&match self {
            Self::All => "all".to_owned(),
            Self::State(state) => format!("state/{}", encode_segment(state)),
            Self::Label(name, value) => format!("label/{}/{}", encode_segment(name), encode_segment(value)),
            Self::Submitter(user) => format!("user/{}", encode_segment(user)),
            Self::Node(node) => format!("node/{}", encode_segment(node)),
            Self::EndedOnFlink(state) => format!("flink/{}", encode_segment(state)),
        });
    }

    fn read<'a>(segments: &mut impl Iterator<Item = &'a str>) -> Option<Self> {
        Some(match segments.next()? {
            "all" => Self::All,
            "state" => Self::State(String::read(segments)?),
            "label" => Self::Label(String::read(segments)?, String::read(segments)?),
            "user" => Self::Submitter(String::read(segments)?),
            "node" => Self::Node(String::read(segments)?),
            "flink" => Self::EndedOnFlink(String::read(segments)?),
            _ => return None,
        })
    }
}

/// An admission time whose key form sorts the newest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NewestFirst(u64);

impl NewestFirst {
    /// The largest time that twelve hexadecimal digits hold, in the year 10889.
    const LAST_MS: u64 = (1 << 48) - 1;

    /// Converts Unix milliseconds.
    pub fn of(at_ms: u64) -> Self {
        Self(Self::LAST_MS.saturating_sub(at_ms))
    }

    /// Returns the time in Unix milliseconds.
    pub fn at_ms(self) -> u64 {
        Self::LAST_MS - self.0
    }

    /// Returns the key segment.
    pub fn segment(self) -> String {
        format!("{:012x}", self.0)
    }
}

impl Part for NewestFirst {
    fn write(&self, key: &mut String) {
        key.push_str(&self.segment());
    }

    fn read<'a>(segments: &mut impl Iterator<Item = &'a str>) -> Option<Self> {
        let text = segments.next().filter(|text| text.len() == 12)?;
        u64::from_str_radix(text, 16).ok().map(Self).filter(|time| time.segment() == text)
    }
}

/// Returns the prefix of the jobs that are placed on a node.
pub fn assigned_to(node: &str) -> String {
    format!("{}{}/", JobAssignedKey::PREFIX, encode_segment(node))
}
