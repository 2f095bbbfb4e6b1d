//! Holds the result of a range until its stored values are loaded, at once or in parts.

use kv_types::SortOrder;

use super::{Access, LoadError, Source, access_for, in_memory, load};
use crate::found::Found;
use crate::version::{Content, Version};

/// The key versions that a range matched, some of whose values may be on disk.
pub struct Lookup {
    found: Found,
    /// The order and the limit of a sort by value, which has to wait for the values.
    unsorted: Option<(SortOrder, usize)>,
    /// `None` if no value needs loading.
    source: Source,
}

impl Lookup {
    pub(crate) fn new(found: Found, by_value: Option<(SortOrder, usize)>, source: &Source) -> Self {
        let needs_values = source.is_some() && (by_value.is_some() || !found.keys_only);
        let is_incomplete = needs_values && found.versions.iter().any(Version::is_stored);
        Self { found, unsorted: by_value, source: if is_incomplete { source.clone() } else { None } }
    }

    /// The number of keys in the range, before the limit and filters are applied.
    pub fn count(&self) -> i64 {
        self.found.count
    }

    /// True if `limit` truncated the result.
    pub fn more(&self) -> bool {
        self.found.more
    }

    /// True if [`Lookup::load_part`] has returned all keys.
    pub fn is_empty(&self) -> bool {
        self.found.versions.is_empty()
    }

    /// The size of the values that loading would add to memory.
    pub fn stored_bytes(&self) -> u64 {
        let stored =
            self.found.versions.iter().filter(|version| self.source.is_some() && version.is_stored());
        stored.map(|version| version.content().value_len() as u64).sum()
    }

    /// Sums `measure` over the result. Only the length of each value is available, as [`Content::value_len`]. Returns
    /// `None` if the values decide which keys the result has.
    pub fn measure(&self, measure: impl Fn(&Content<'_>) -> usize) -> Option<usize> {
        self.unsorted.is_none().then(|| self.found.contents().map(|content| measure(&content)).sum())
    }

    /// Returns the result if that needs no I/O.
    pub fn in_memory(mut self) -> Result<Found, Self> {
        if self.source.is_some() {
            for index in 0..self.found.versions.len() {
                match in_memory(&self.source, &self.found.versions[index]) {
                    Some(version) => self.found.versions[index] = version,
                    None => return Err(self),
                }
            }
        }
        self.sort();
        Ok(self.found)
    }

    /// Loads all values. Blocks.
    pub fn load(mut self) -> Result<Found, LoadError> {
        self.load_all()?;
        Ok(self.found)
    }

    /// Loads and removes the first keys: about `max_bytes`, and at least one. Blocks.
    pub fn load_part(&mut self, max_bytes: u64) -> Result<Found, LoadError> {
        if self.unsorted.is_some() {
            self.load_all()?;
        }
        let mut bytes = 0;
        let fits = |version: &&Version| {
            let before = bytes;
            bytes += version.content().size();
            before < max_bytes.max(1)
        };
        let keys = self.found.versions.iter().take_while(fits).count();
        let mut part = Found { versions: self.found.versions.drain(..keys).collect(), ..self.found };
        if self.source.is_some() {
            for version in &mut part.versions {
                *version = load(&self.source, version, Access::Scan)?;
            }
        }
        Ok(part)
    }

    fn load_all(&mut self) -> Result<(), LoadError> {
        if self.source.is_some() {
            let access = access_for(self.stored_bytes())?;
            for version in &mut self.found.versions {
                *version = load(&self.source, version, access)?;
            }
            self.source = None;
        }
        self.sort();
        Ok(())
    }

    /// Completes a sort by value. Ties stay in key order.
    fn sort(&mut self) {
        let Some((order, limit)) = self.unsorted.take() else { return };
        self.found.versions.make_contiguous().sort_by(|a, b| {
            let ascending = a.content().value.cmp(b.content().value);
            if order == SortOrder::Descend { ascending.reverse() } else { ascending }
        });
        self.found.versions.truncate(limit);
    }
}
