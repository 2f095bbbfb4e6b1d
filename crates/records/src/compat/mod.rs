//! Keeps the public paths of earlier releases resolving. New code must not use them.

#![allow(deprecated, missing_docs)]

pub(crate) mod deployments;
pub(crate) mod health;
pub(crate) mod jobs;
pub(crate) mod packages;
pub(crate) mod plan;
pub(crate) mod runs;

#[deprecated(note = "renamed to `Rejection`")]
pub use crate::refusal::Rejection as Refusal;

#[deprecated(note = "renamed to `CancelResponse`")]
pub use crate::jobs::CancelResponse as CancelAnswer;

#[deprecated(note = "renamed to `Availability`")]
pub use crate::packages::Availability as Standing;

#[deprecated(note = "renamed to `NodeSelector`")]
pub use crate::packages::NodeSelector as Wanted;

#[deprecated(note = "renamed to `GenerationVerdict`")]
pub use crate::record::GenerationVerdict as Verdict;
