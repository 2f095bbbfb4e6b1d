//! Reads and writes the files of a work directory durably. The order of the writes is up to `store` and `adopt`.

pub(crate) mod descriptor;
pub(crate) mod fsx;
pub(crate) mod layout;
pub(crate) mod modes;
pub(crate) mod sync_queue;
