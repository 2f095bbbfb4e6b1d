//! Reads the first pin of each package that is being removed. The package agent only needs to know whether one is left.

use std::collections::BTreeSet;

use kv_client::{Kv, KvError, TypedKey};
use kv_types::limits::MAX_TXN_OPS;
use kv_types::{KeyRange, Op, OpReply, RangeRequest, Txn};
use records::keys::{PackageKey, PinKey, below};
use records::record::PackageState;
use records::{Changes, PackageId};

use super::cached::Cached;

/// The packages that are REMOVING.
#[derive(Default)]
pub(super) struct Removals {
    packages: Changes<PackageKey>,
    removing: BTreeSet<PackageId>,
}

impl Removals {
    pub(crate) fn is_empty(&self) -> bool {
        self.removing.is_empty()
    }

    /// Replaces the pins in `cached` with the current ones.
    pub(crate) async fn refresh(&mut self, kv: &dyn Kv, cached: &mut Cached) -> Result<(), KvError> {
        let view = cached.view();
        for (PackageKey { package }, record) in self.packages.since(&view) {
            if matches!(record, Ok(Some(record)) if record.state == PackageState::Removing) {
                self.removing.insert(package);
            } else {
                self.removing.remove(&package);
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

fn first_pin(package: &PackageId) -> Op {
    let range = KeyRange::prefix(below(PinKey::PREFIX, package));
    Op::Range(RangeRequest { range, limit: 1, ..RangeRequest::default() })
}
