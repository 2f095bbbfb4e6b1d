//! Keeps processes from registering in a cluster that is [frozen](crate::frozen).

use kv_client::TypedKey as _;

use crate::keys::FrozenKey;
use crate::rejection::{Class, Rejection};
use crate::view::View;

/// Fails with [`Class::Frozen`] if a freeze marker exists, even an unreadable one. Scope: every [`FrozenKey`].
pub fn reject_if_frozen(view: &View) -> Result<(), Rejection> {
    if view.count(FrozenKey::PREFIX)? == 0 {
        return Ok(());
    }
    Err(Rejection::new(
        Class::Frozen,
        "the cluster was restored from a snapshot and is frozen: review the restored runs and jobs, then run \
         metactl cluster unfreeze",
    ))
}
