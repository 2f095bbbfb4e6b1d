//! Keeps the public paths of earlier releases resolving. New code must not use them.

#[deprecated(note = "renamed to `Rejection`")]
pub use crate::refusal::Rejection as Refusal;

#[deprecated(note = "renamed to `AuthRejection`")]
pub use crate::auth::AuthRejection as AuthRefusal;
