//! Injects faults into the transactions with which a node writes a package's record.

use kv_client::TypedKey;
use kv_client::testing::faulty::{Fault, Faulty, puts_prefix};
use kv_types::{Op, Txn};
use records::keys::PackageKey;

/// Injects `fault` into the next write of a package's record. Later writes of such a record are not sent.
pub(crate) fn fail_package_writes_after(store: &Faulty, fault: Fault) {
    let mut first = Some(fault);
    store.set_rule(move |txn| {
        puts_prefix(txn, PackageKey::PREFIX).then(|| first.take().unwrap_or(Fault::NotSent))
    });
}

/// Keeps the writes that give a package the stored `state`, such as `READY`, from being sent.
pub(crate) fn fail_writes_of_state(store: &Faulty, state: &'static str) {
    store.set_rule(move |txn| {
        (puts_prefix(txn, PackageKey::PREFIX) && sets_state(txn, state)).then_some(Fault::NotSent)
    });
}

fn sets_state(txn: &Txn, state: &str) -> bool {
    let field = format!("\"state\":\"{state}\"");
    txn.success.iter().any(|op| match op {
        Op::Put(put) => put.value.windows(field.len()).any(|window| window == field.as_bytes()),
        Op::Range(_) | Op::DeleteRange(_) | Op::Txn(_) => false,
    })
}
