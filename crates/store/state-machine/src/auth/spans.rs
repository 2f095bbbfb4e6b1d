//! Merges granted key ranges, and tests whether they cover a requested range.

use bytes::Bytes;
use kv_types::KeyRange;

/// Sorted key spans that neither overlap nor touch. A span without an end is unbounded.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Spans(Vec<(Bytes, Option<Bytes>)>);

impl Spans {
    pub(super) fn of<'a>(ranges: impl Iterator<Item = &'a KeyRange>) -> Self {
        let mut sorted: Vec<_> = ranges.map(span).filter(|(start, end)| !is_empty(start, end)).collect();
        sorted.sort();
        let mut spans: Vec<(Bytes, Option<Bytes>)> = Vec::new();
        for (start, end) in sorted {
            match spans.last_mut() {
                // The merged span is unbounded if either one is. Otherwise it has the later end.
                Some((_, last)) if last.as_ref().is_none_or(|last| start <= *last) => {
                    *last = last.take().zip(end).map(|(one, other)| one.max(other));
                }
                _ => spans.push((start, end)),
            }
        }
        Self(spans)
    }

    /// True if every key of the range is in the set.
    pub(super) fn cover(&self, range: &KeyRange) -> bool {
        let (start, end) = span(range);
        let after = self.0.partition_point(|(from, _)| *from <= start);
        let Some((_, until)) = after.checked_sub(1).map(|at| &self.0[at]) else { return false };
        match (until, end) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(until), Some(end)) => start < *until && end <= *until,
        }
    }
}

fn is_empty(start: &Bytes, end: &Option<Bytes>) -> bool {
    end.as_ref().is_some_and(|end| end <= start)
}

/// Returns the range's first key and its exclusive end.
fn span(range: &KeyRange) -> (Bytes, Option<Bytes>) {
    let end = if range.is_single() {
        let mut next = range.key.to_vec();
        next.push(0);
        Some(next.into())
    } else {
        (!range.is_from_key()).then(|| range.end.clone())
    };
    (range.key.clone(), end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_that_meet_are_one_and_gaps_stay() {
        let granted = [
            KeyRange::between("m", "p"),
            KeyRange::one("a"),
            KeyRange::between("b", "d"),
            KeyRange::between("d", "f"),
            KeyRange::between("c", "e"),
            KeyRange::between("x", "w"),
        ];
        let spans = Spans::of(granted.iter());
        for covered in [
            KeyRange::one("a"),
            KeyRange::between("b", "f"),
            KeyRange::one("d"),
            KeyRange::between("e", "f"),
            KeyRange::prefix("n"),
        ] {
            assert!(spans.cover(&covered), "{covered:?}");
        }
        for outside in [
            KeyRange::one("a\0"),
            KeyRange::one(""),
            KeyRange::between("a", "c"),
            KeyRange::between("e", "n"),
            KeyRange::one("f"),
            KeyRange::between("n", "\0"),
            KeyRange::prefix(""),
            KeyRange::one("x"),
        ] {
            assert!(!spans.cover(&outside), "{outside:?}");
        }
    }

    #[test]
    fn a_span_without_an_end_takes_in_all_that_follows() {
        let granted =
            [KeyRange::between("k", "\0"), KeyRange::between("l", "m"), KeyRange::between("a", "c")];
        let spans = Spans::of(granted.iter());
        assert!(spans.cover(&KeyRange::between("z", "\0")) && spans.cover(&KeyRange::between("k", "zz")));
        assert!(!spans.cover(&KeyRange::between("b", "\0")) && !spans.cover(&KeyRange::one("j")));
        let all = Spans::of([KeyRange::between("", "\0")].iter());
        assert!(all.cover(&KeyRange::prefix("")) && all.cover(&KeyRange::one("\0")));
    }
}
