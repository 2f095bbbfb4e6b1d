//! Attributes the error of a call to the source or to the target.

use ctl_client::exit::Failure;
use kv_client::KvError;

/// A failed call to one of the two stores. There is no conversion from [`KvError`], so each call must name its store.
#[derive(Debug)]
pub(crate) enum Fault {
    /// The source failed.
    Source(KvError),
    /// The target failed.
    Target(KvError),
}

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Source(error) => {
                Self::unavailable(format!("failed to copy from the source store: {error}"))
            }
            Fault::Target(error) => Self::of_plan(records::Failure::Store(error), "mirror --overwrite")
                .with_context("failed to copy to the target store"),
        }
    }
}
