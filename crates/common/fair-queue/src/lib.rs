//! Orders waiting requests so that one caller cannot shut out another.
//!
//! Only Metastore's own crates use these items. They are not offered to other programs.

mod congestion;
mod gate;
mod queue;

pub use self::gate::{Gate, Overloaded, Permit, Wait};
pub use self::queue::{FairQueue, Flow, Ticket};
