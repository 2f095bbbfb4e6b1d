//! Deduplicates submissions by their trigger id, so that one id starts at most one job.
//!
//! [`find_admitted`] looks for the id's run, or for its *token*: the record that outlives a run to answer late retries. An equal
//! submission gets the earlier result, and a different one is rejected.
//!
//! Two dispatchers can both find nothing. So the transaction that creates the run has the precondition of [`require_unused`],
//! and exactly one of them commits. The other plans again, finds the winner's run, and returns the same response.

use kv_client::Extra;
use kv_types::controls::{Control, active};

use super::hold::first_request;
use super::submission::{Admitted, Submission};
use crate::keys::{RunKey, RunTokenKey};
use crate::names::TriggerId;
use crate::packages::are_same_packages;
use crate::plan::TxnBuilder;
use crate::record::{RunOptions, StatedRequest, TokenEnd};
use crate::rejection::{Class, Rejection};
use crate::time::rfc3339;
use crate::view::View;

/// Looks up an earlier request with this trigger id, and returns `None` if the run can be admitted. Fails with
/// [`Class::Different`], naming the fields, if the requests differ, and with [`Class::Deleted`] while a tombstone
/// exists. Another user's trigger id fails as in [`crate::ownership::Actor::check_run`]. Scope: [`crate::Scope::run`].
pub fn find_admitted(view: &View, submission: &Submission) -> Result<Option<Admitted>, Rejection> {
    let Submission { trigger, stated, actor, .. } = submission;
    let options = &submission.options.clone().validated()?;
    // Ownership comes first: the comparison would confirm guesses about another user's arguments.
    actor.check_run(view, trigger)?;
    if let Some(run) = view.get(&RunKey::new(trigger))? {
        let first = First { stated: &run.stated, at_ms: run.accepted_at_ms, by: &run.accepted_by };
        same_request(trigger, &first, stated, differing_options(&run.options, options))?;
        return Ok(Some(Admitted {
            job: run.job.clone(),
            program: Some(run.program.clone()),
            code: run.code.clone(),
            new: false,
        }));
    }
    let Some(token) = view.get(&RunTokenKey::new(trigger))? else { return Ok(None) };
    if token.end == TokenEnd::Deleted {
        return Err(Rejection::new(
            Class::Deleted,
            format!(
                "run {trigger} was deleted at {}: a new run needs another triggerId",
                rfc3339(token.ended_at_ms)
            ),
        ));
    }
    let first_request = first_request(&token, stated);
    let first = First { stated: &first_request, at_ms: token.accepted_at_ms, by: &token.accepted_by };
    // An option that the token's writer did not record matches, because an equal retry must succeed.
    let mut differing = differing_options(&token.options, options);
    differing.retain(|name, _| token.options.is_recorded(name));
    same_request(trigger, &first, stated, differing)?;
    Ok(Some(Admitted { job: token.job.clone(), program: None, code: None, new: false }))
}

/// Adds the precondition that the trigger id has neither a run nor a token.
pub(super) fn require_unused(txn: TxnBuilder, trigger: &TriggerId) -> TxnBuilder {
    // A mutation test omits the precondition, to show that the simulator then finds two jobs for one id.
    if active(Control::TriggerOutsideTxn) {
        return txn;
    }
    txn.if_absent(&RunKey::new(trigger)).if_absent(&RunTokenKey::new(trigger))
}

fn differing_options(first: &RunOptions, second: &RunOptions) -> Extra {
    let mut differing = second.differing(first);
    if are_same_packages(&first.files, &second.files) {
        differing.remove("files");
    }
    differing
}

/// The first request that used a trigger id.
struct First<'a> {
    stated: &'a StatedRequest,
    at_ms: u64,
    by: &'a str,
}

impl First<'_> {
    /// Describes which dispatcher admitted the request, and when. Empty if that is unknown.
    fn describe_admission(&self) -> String {
        if self.by.is_empty() {
            return String::new();
        }
        format!(" that {} admitted at {}", self.by, rfc3339(self.at_ms))
    }
}

fn same_request(
    trigger: &TriggerId,
    first: &First<'_>,
    second: &StatedRequest,
    differing_options: Extra,
) -> Result<(), Rejection> {
    let mut differing: Vec<&str> = differing_fields(first.stated, second);
    differing.extend(differing_options.keys().map(String::as_str));
    if differing.is_empty() {
        return Ok(());
    }
    Err(Rejection::new(
        Class::Different,
        format!(
            "triggerId {trigger} was used for a different request{}; these fields differ: {}",
            first.describe_admission(),
            differing.join(", ")
        ),
    ))
}

/// Returns the names of the fields in which two requests differ. The JAR matches if either its id or its digest does,
/// so a retry finds its run even after the JAR was deleted.
pub fn differing_fields(first: &StatedRequest, second: &StatedRequest) -> Vec<&'static str> {
    let same_id = first.jar_id.is_some() && first.jar_id == second.jar_id;
    let same_digest = first.jar_digest.is_some() && first.jar_digest == second.jar_digest;
    let same_packages = match (&first.packages, &second.packages) {
        (Some(one), Some(other)) => are_same_packages(one, other),
        (one, other) => one == other,
    };
    let checks = [
        ("jar", same_id || same_digest || (!first.has_jar() && !second.has_jar())),
        ("entryClass", first.entry_class == second.entry_class),
        ("programArgs", first.program_args == second.program_args),
        ("parallelism", first.parallelism == second.parallelism),
        ("jobId", first.job_id == second.job_id),
        ("allowNonRestoredState", first.allow_non_restored_state == second.allow_non_restored_state),
        ("savepointPath", first.savepoint_path == second.savepoint_path),
        ("restoreMode", first.restore_mode == second.restore_mode),
        ("flinkConfiguration", first.flink_configuration == second.flink_configuration),
        ("packages", same_packages),
    ];
    checks.into_iter().filter(|(_, same)| !same).map(|(name, _)| name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_jar_is_the_same_by_id_or_digest() {
        let one = StatedRequest {
            jar_id: Some("j".into()),
            parallelism: Some(3),
            entry_class: Some("A".into()),
            ..StatedRequest::default()
        };
        let known = StatedRequest { jar_digest: Some("d".into()), ..one.clone() };
        assert!(differing_fields(&known, &one).is_empty(), "same id, the digest is not known any more");
        let sent_along = StatedRequest { jar_id: None, jar_digest: Some("d".into()), ..one.clone() };
        assert!(differing_fields(&known, &sent_along).is_empty(), "same digest");
        let other = StatedRequest { jar_id: Some("k".into()), parallelism: None, ..one };
        assert_eq!(differing_fields(&known, &other), ["jar", "parallelism"]);
    }
}
