//! Reads the first pin of each package that is being removed. The package agent only needs to know whether one is left.

use std::collections::BTreeSet;

use kv_client::{Kv, KvError, TypedKey};
use kv_types::limits::MAX_TXN_OPS;
use kv_types::{KeyRange, Op, OpReply, RangeRequest, Txn};
use records::keys::{PinKey, UnitKey, below};
use records::record::UnitState;
use records::{Changes, UnitId};

use super::cached::Cached;

/// The packages that are REMOVING.
#[derive(Default)]
pub(super) struct Removals {
    units: Changes<UnitKey>,
    removing: BTreeSet<UnitId>,
}

impl Removals {
    pub(crate) fn is_empty(&self) -> bool {
        self.removing.is_empty()
    }

    /// Replaces the pins in `cached` with the current ones.
    pub(crate) async fn refresh(&mut self, kv: &dyn Kv, cached: &mut Cached) -> Result<(), KvError> {
        let view = cached.view();
        for (UnitKey { unit }, record) in self.units.since(&view) {
            if matches!(record, Ok(Some(record)) if record.state == UnitState::Removing) {
                self.removing.insert(unit);
            } else {
                self.removing.remove(&unit);
            }
        }
        let reads: Vec<Op> = self.removing.iter().map(first_pin).collect();
        let mut pins = Vec::new();
        for chunk in reads.chunks(MAX_TXN_OPS) {
            for reply in kv.txn(Txn { success: chunk.to_vec(), ..Txn::default() }).await?.value.replies {
                if let OpReply::Range(range) = reply {
                    pins.extend(range.kvs);
                }
            }
        }
        for pin in view.snapshot().scan(PinKey::PREFIX.as_bytes()) {
            cached.remove(pin.key.clone());
        }
        for pin in pins {
            cached.insert(pin);
        }
        Ok(())
    }
}

fn first_pin(unit: &UnitId) -> Op {
    let range = KeyRange::prefix(below(PinKey::PREFIX, unit));
    Op::Range(RangeRequest { range, limit: 1, ..RangeRequest::default() })
}
