//! Gives commands access to the machine that they run on: its files, its signals and its `metastored`.

pub mod metastored;
pub mod private;
pub(crate) mod signals;
