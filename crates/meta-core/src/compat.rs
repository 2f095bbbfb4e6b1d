//! Keeps the public paths of earlier releases resolving. New code must not use them.

#![allow(deprecated, missing_docs)]

use meta_types::limits::RequestLimits;
use meta_types::{Command, Rejection};

use crate::core::Core;

impl Core {
    #[deprecated(note = "use `validate_within`")]
    pub fn validate(command: &Command) -> Result<(), Rejection> {
        Self::validate_within(command, &RequestLimits::default())
    }
}

#[cfg(test)]
#[test]
fn validate_applies_the_default_limits() {
    use meta_types::{Op, Txn, limits::MAX_TXN_OPS};

    let reads = |count| Command::Txn(Txn { success: vec![Op::get("k"); count], ..Txn::default() });
    assert_eq!(Core::validate(&reads(MAX_TXN_OPS)), Ok(()));
    assert_eq!(Core::validate(&reads(MAX_TXN_OPS + 1)), Err(Rejection::TooManyOps));
}
