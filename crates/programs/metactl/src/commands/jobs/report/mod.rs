//! Explains the state of one run and its job, for the `status`, `describe` and `wait` commands.

mod describe;
mod failure;
mod fields;
mod submission;
mod summary;
mod verdict;

pub(crate) use self::{
    describe::describe,
    failure::Cause,
    fields::{pairs, print_fields, print_indented, print_script},
    summary::{JobSummary, RunSummary},
    verdict::Headline,
};

/// Describes one problem of a deployment in one line.
pub(crate) fn unhealthy_deployment(name: &str, problem: &records::record::Problem) -> String {
    ctl_client::show::one_line(&format!(
        "deployment {name} is unhealthy: {}",
        problem.describe(ctl_client::show::now_ms())
    ))
}
