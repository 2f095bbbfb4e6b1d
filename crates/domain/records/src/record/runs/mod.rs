//! Defines the records of runs, and the values that a run request states.

pub(super) mod code;
pub(super) mod labels;
pub(super) mod launch_key;
pub(super) mod option_definitions;
pub(super) mod options;
pub(super) mod quantity;
pub(super) mod run;
pub(crate) mod template;
