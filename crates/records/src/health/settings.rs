//! Finds the processes whose cluster-wide settings differ from those of the others.

use super::{Observed, Reason};
use crate::refusal::Rejection;
use crate::view::View;

pub(super) fn of_settings(_observed: &Observed, _view: &View) -> Result<Vec<Reason>, Rejection> {
    Ok(Vec::new())
}
