//! Log Matching: if two logs have an entry with the same index and term, they are identical up to that entry.
//! This file also checks that terms never decrease along a log.
//!
//! Source: the Raft paper, figure 3 and section 5.3. By induction, it is enough that all entries with the same index
//! and term have the same payload and the same previous term. So each entry is checked once, when it is appended.

use std::collections::BTreeMap;

use super::step::{Invariant, Step};

/// Maps each entry's `(index, term)` to its `(checksum, term of the previous entry)`.
#[derive(Default)]
pub(crate) struct LogMatching {
    seen: BTreeMap<(u64, u64), (u32, u64)>,
}

impl Invariant for LogMatching {
    fn name(&self) -> &'static str {
        "log-matching"
    }

    fn check(&mut self, step: &Step<'_>, violations: &mut Vec<String>) {
        for (replica, effects) in step.log_effects {
            for appended in &effects.appended {
                let (index, term) = (appended.mark.index, appended.mark.term);
                let (crc, prev_term) =
                    *self.seen.entry((index, term)).or_insert((appended.mark.crc, appended.prev_term));
                if crc != appended.mark.crc {
                    violations
                        .push(format!("{replica} has a different payload for entry {index} of term {term}"));
                } else if prev_term != appended.prev_term {
                    violations.push(format!(
                        "{replica} has entry {index} of term {term} after one of term {}, others of term {}",
                        appended.prev_term, prev_term
                    ));
                }
                if appended.prev_term > term {
                    violations.push(format!(
                        "{replica} has entry {index} of term {term} after term {}",
                        appended.prev_term
                    ));
                }
            }
        }
    }
}
