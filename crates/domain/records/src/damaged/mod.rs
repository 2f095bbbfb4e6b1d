//! Replaces damaged records when an operator cancels, deletes or removes what they describe.
//!
//! Each planner rebuilds just enough of a malformed record, from the records around it, for the ordinary planners to
//! end the job, run or package. Owners, pins and uses therefore keep their effect (P4, P5). The plan is empty if
//! nothing is damaged. A record of a newer version is never replaced: a newer process may depend on it.

mod job;
mod package;
mod run;

use kv_client::TypedKey;

pub use self::job::{is_job_damaged, job_scope, salvage_job};
pub use self::package::salvage_package;
pub use self::run::{is_run_damaged, run_scope, salvage_run};
use crate::plan::{Plan, TxnBuilder};
use crate::rejection::Rejection;
use crate::view::View;

/// Stands in for a name or an operation id that no other record holds.
const UNKNOWN: &str = "unknown";

/// Deletes the record if it is damaged. Scope: the key.
pub fn discard<K: TypedKey>(view: &View, key: &K) -> Result<Plan<()>, Rejection> {
    Ok(discard_in(view, TxnBuilder::new(), key)?.returning(()))
}

fn discard_in<K: TypedKey>(view: &View, txn: TxnBuilder, key: &K) -> Result<TxnBuilder, Rejection> {
    Ok(txn.when(view.is_damaged(key)?, |txn| txn.if_unchanged_since(view, key).delete(key)))
}
