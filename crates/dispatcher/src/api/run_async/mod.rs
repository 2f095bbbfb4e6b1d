//! Handles `/run-async`: submits, lists, inspects and deletes asynchronous runs.

pub(crate) mod delete;
pub(crate) mod list;
pub(crate) mod response;
pub(crate) mod status;
pub(crate) mod submit;
