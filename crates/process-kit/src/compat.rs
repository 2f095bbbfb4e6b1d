//! Keeps the public paths of earlier releases resolving. New code must not use them.

#[deprecated(note = "renamed to `RoundReport`")]
pub use crate::rounds::RoundReport as Did;

#[deprecated(note = "renamed to `RoundRecorder`")]
pub use crate::rounds::RoundRecorder as RoundsOf;

#[deprecated(note = "renamed to `EffectiveValue`")]
pub use crate::config::EffectiveValue as Shown;
