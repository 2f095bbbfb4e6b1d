//! Defines a row's place in a list, and the cursor that continues a list after such a place.

use std::cmp::Reverse;
use std::fmt;
use std::str::FromStr;

use crate::rejection::Rejection;

/// A row's place in a list. Positions sort the newest first, and those of one millisecond by id.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub(super) at_ms: Reverse<u64>,
    /// The record's key without its prefix.
    pub(super) id: Vec<u8>,
}

/// Where the next page starts. Its text is opaque to clients, and needs no escaping in a URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cursor {
    /// The admission time of the last row, or `None` in a list by id.
    pub(super) at_ms: Option<u64>,
    /// The [`Position::id`] of the last row.
    pub(super) id: Vec<u8>,
}

impl Cursor {
    /// Continues with the rows that were admitted before `at_ms`. Returns `None` if there can be none.
    pub(super) fn older_than(at_ms: u64) -> Option<Self> {
        // The empty id sorts before every row of its millisecond.
        Some(Self { at_ms: Some(at_ms.checked_sub(1)?), id: Vec::new() })
    }

    /// True if a row belongs to the rest of the list.
    pub(super) fn precedes(&self, position: &Position) -> bool {
        match self.at_ms {
            Some(at_ms) => (Reverse(at_ms), &self.id) < (position.at_ms, &position.id),
            None => self.id < position.id,
        }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = hex::encode(&self.id);
        match self.at_ms {
            Some(at_ms) => write!(f, "n{at_ms:x}-{id}"),
            None => write!(f, "i-{id}"),
        }
    }
}

impl FromStr for Cursor {
    type Err = Rejection;

    fn from_str(text: &str) -> Result<Self, Rejection> {
        let parse = || {
            let (order, id) = text.split_once('-')?;
            let at_ms = match order {
                "i" => None,
                _ => Some(u64::from_str_radix(order.strip_prefix('n')?, 16).ok()?),
            };
            Some(Self { at_ms, id: hex::decode(id).ok()? })
        };
        parse().ok_or_else(|| Rejection::bad_request("expected the cursor of the previous page"))
    }
}
