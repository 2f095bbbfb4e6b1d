//! Keeps the public paths of earlier releases resolving. New code must not use them.

#[deprecated(note = "renamed to `FollowOptions`")]
pub use crate::mirror::FollowOptions as Mirrored;
