//! Reads and writes the files of a work directory durably. The order of the writes is up to `store` and `adopt`.

pub mod descriptor;
pub mod fsx;
pub mod layout;
pub mod modes;
