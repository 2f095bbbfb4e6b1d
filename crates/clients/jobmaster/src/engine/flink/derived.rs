//! Finds the further jobs of one main().
//!
//! The CLI of Flink 2.3 does not reject a second job. It derives an id for it by adding the same 32-bit number to both
//! halves of the first job's id.

use std::collections::HashMap;

/// The job ids of a cluster, indexed by the difference of their halves, which the derivation preserves.
#[derive(Debug, Default)]
pub(crate) struct DerivedIds(HashMap<u64, Vec<(u64, String)>>);

impl DerivedIds {
    pub(crate) fn new<'a>(ids: impl Iterator<Item = &'a String>) -> Self {
        let mut index = Self::default();
        for id in ids {
            if let Some((difference, low)) = split(id) {
                index.0.entry(difference).or_default().push((low, id.clone()));
            }
        }
        index.0.values_mut().for_each(|ids| ids.sort());
        index
    }

    /// The ids that are derived from `id`, in a stable order.
    pub(crate) fn of(&self, id: &str) -> Vec<&str> {
        let Some((difference, base)) = split(id) else { return Vec::new() };
        let is_derived = |low: u64| low != base && i32::try_from(low.wrapping_sub(base) as i64).is_ok();
        let candidates = self.0.get(&difference).into_iter().flatten();
        candidates.filter(|(low, _)| is_derived(*low)).map(|(_, id)| id.as_str()).collect()
    }
}

/// The difference of an id's halves, and its low half.
fn split(id: &str) -> Option<(u64, u64)> {
    let id = u128::from_str_radix(id, 16).ok()?;
    let (high, low) = ((id >> 64) as u64, id as u64);
    Some((high.wrapping_sub(low), low))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ids_with_the_same_small_offset_in_both_halves_are_derived() {
        // The first two are from a run on Flink 2.3.0.
        let ids = [
            "c9bd90d03300f907c53c85c1b4b28e2f",
            "c9bd90d09c704e52c53c85c21e21e37a",
            "c9bd90d03300f906c53c85c1b4b28e2e",
            "c9bd90d03300f907c53c85c1b4b28e30",
            "d9bd90d03300f907d53c85c1b4b28e2f",
        ]
        .map(String::from);
        assert_eq!(DerivedIds::new(ids.iter()).of(&ids[0]), [&ids[2], &ids[1]]);
    }
}
