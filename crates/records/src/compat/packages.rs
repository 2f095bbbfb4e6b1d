//! Adapts the released functions of [`crate::packages`].

use crate::ownership::Actor;
use crate::packages::{Removal, Remove, Reservation, Reserve, Reserved, force_remove_as, reserve_package};
use crate::{Plan, Rejection, View};

#[deprecated(note = "use `force_remove_as`")]
pub fn force_remove(view: &View, request: &Remove) -> Result<Plan<Removal>, Rejection> {
    force_remove_as(view, request, &Actor::ANONYMOUS)
}

#[deprecated(note = "use `reserve_package`")]
pub fn reserve(view: &View, request: &Reserve) -> Result<Plan<Reserved>, Rejection> {
    reserve_as(view, request, false, &Actor::ANONYMOUS)
}

#[deprecated(note = "use `reserve_package`")]
pub fn reserve_with_modes(view: &View, request: &Reserve) -> Result<Plan<Reserved>, Rejection> {
    reserve_as(view, request, true, &Actor::ANONYMOUS)
}

#[deprecated(note = "use `reserve_package`")]
pub fn reserve_as(
    view: &View,
    request: &Reserve,
    records_modes: bool,
    actor: &Actor,
) -> Result<Plan<Reserved>, Rejection> {
    reserve_package(view, Reservation::from(request).by(actor).recording_modes(records_modes))
}

#[deprecated(note = "use `resolve_for`")]
pub fn resolve(view: &View, text: &str) -> Result<crate::record::PackageRef, Rejection> {
    crate::packages::resolve_for(view, text, &Actor::ANONYMOUS.audience())
}
