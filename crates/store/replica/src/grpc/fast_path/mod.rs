//! Serves the most frequent KV requests without tonic's codec.

pub(super) mod body_slot;
pub(super) mod chunked;
pub(super) mod range;
pub(super) mod unary;
