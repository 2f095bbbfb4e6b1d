//! Finds the quota that decides whether history expires. Each replica has its own, and reports only that.

use std::time::Duration;

use kv_client::{Kv, Usage};

/// How long a member has to respond. The store may be filling up meanwhile.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Replaces the quota in one replica's usage with that of the majority: one smaller quota must not delete the history,
/// and one larger quota must not fill the other replicas. Returns `None` if no majority of the voters responds. It asks
/// every member.
pub async fn with_majority_quota(kv: &dyn Kv, usage: Usage) -> Option<Usage> {
    let Some(store) = kv.inspect() else { return Some(usage) };
    let members = store.members(PROBE_TIMEOUT).await.ok()?;
    let voters = members.iter().filter(|member| member.is_voter);
    let quotas: Vec<_> =
        voters.map(|voter| voter.status.as_ref().ok().map(|status| status.usage.quota)).collect();
    Some(Usage { used: usage.used, quota: of_majority(&quotas)? })
}

/// `quotas` has an entry for each voter. Of two middle values, the larger counts.
fn of_majority(quotas: &[Option<u64>]) -> Option<u64> {
    let mut reported = Vec::from_iter(quotas.iter().flatten().copied());
    reported.sort_unstable();
    (reported.len() > quotas.len() / 2).then(|| reported[reported.len() / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_of_the_voters_shows_the_quota() {
        assert_eq!(of_majority(&[Some(4)]), Some(4));
        assert_eq!(of_majority(&[Some(4), None, Some(2000)]), Some(2000));
        assert_eq!(of_majority(&[Some(4), Some(2000), Some(2000)]), Some(2000));
        assert_eq!(of_majority(&[Some(4), Some(2000), Some(4)]), Some(4));
        assert_eq!(of_majority(&[Some(4), None, None]), None);
        assert_eq!(of_majority(&[Some(4), None]), None);
    }
}
