//! Remembers decoded records, for model tests that read the same bytes at every step. Decoding is most of their CPU time.

use std::any::{Any, TypeId};
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;

/// The number of records at which all are forgotten.
const CAPACITY: usize = 4096;

type Decoded = HashMap<(TypeId, Vec<u8>), Rc<dyn Any>>;

thread_local! {
    static DECODED: RefCell<Option<Decoded>> = const { RefCell::new(None) };
    static READS: Cell<usize> = const { Cell::new(0) };
}

/// Returns the result of `work`, and how many records it has decoded or recalled on this thread.
pub fn count_decodes<T>(work: impl FnOnce() -> T) -> (T, usize) {
    let before = READS.get();
    (work(), READS.get() - before)
}

/// Makes this thread decode equal bytes only once.
pub fn enable() {
    DECODED.with_borrow_mut(|decoded| {
        decoded.get_or_insert_default();
    });
}

/// Returns what `decode` returns for these bytes, or `None` unless this thread has called [`enable`].
pub(crate) fn recall(kind: TypeId, bytes: &[u8], decode: &dyn Fn() -> Rc<dyn Any>) -> Option<Rc<dyn Any>> {
    READS.set(READS.get() + 1);
    DECODED.with_borrow_mut(|decoded| {
        let decoded = decoded.as_mut()?;
        if decoded.len() >= CAPACITY {
            decoded.clear();
        }
        Some(decoded.entry((kind, bytes.to_vec())).or_insert_with(decode).clone())
    })
}
