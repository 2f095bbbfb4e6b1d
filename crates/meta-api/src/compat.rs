//! Keeps the public paths of earlier releases resolving. New code must not use them.

#[deprecated(note = "renamed to `BadResponse`")]
pub use crate::convert::BadResponse as BadAnswer;
