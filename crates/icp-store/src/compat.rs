//! Keeps the public paths of earlier releases resolving. New code must not use them.

#[deprecated(note = "renamed to `FetchRequest`")]
pub use crate::fetch::FetchRequest as Wanted;

#[deprecated(note = "renamed to `Disposal`")]
pub use crate::adopt::Disposal as GivenUp;
