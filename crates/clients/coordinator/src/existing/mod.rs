//! Handles a create or a registration of a package that exists already. Equal content succeeds, and restores lost copies.

pub(crate) mod reinstate;
pub(crate) mod resend;
pub(crate) mod restore;
