//! Explains the state of one run and its job, for the `status`, `describe` and `wait` commands.

mod describe;
mod failure;
mod fields;
mod submission;
mod summary;
mod verdict;

pub use self::{
    describe::describe,
    failure::Cause,
    fields::{pairs, print_fields, print_indented, print_script, quoted},
    summary::{JobSummary, RunSummary},
};
