//! Decides whether the indexes are complete.

use crate::keys::IndexStatusKey;
use crate::rejection::Rejection;
use crate::view::View;

/// True if a reader may rely on the indexes. Scope: [`crate::Scope::index_status`].
pub fn is_trusted(view: &View) -> Result<bool, Rejection> {
    Ok(view.readable(&IndexStatusKey::current())?.is_some())
}
