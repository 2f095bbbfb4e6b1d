//! Compares two requests with the same trigger id, field by field.

use crate::packages::are_same_packages;
use crate::record::StatedRequest;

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
