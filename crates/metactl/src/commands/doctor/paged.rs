//! Checks the record invariants with memory that does not grow with the history.
//!
//! The kinds that accumulate, such as jobs, runs and their indexes, are read one page at a time. The *resident* kinds
//! are held whole. [`invariants()`] runs on a view of one page, the records that it refers to, and the resident ones.
//! Such a view lacks most of the history, so only the violations of the page's own keys count.
//!
//! An invariant that reads one paged record on behalf of another needs that reference in [`references`].

use std::{
    collections::{BTreeSet, HashSet},
    hash::{BuildHasher as _, RandomState},
    sync::Arc,
};

use meta_client::{Snapshot, Stored, TypedKey};
use meta_types::{KeyRange, KeyValue};
use records::{
    Scope, View, Violation,
    index::{NewestFirst, facets},
    invariants,
    keys::{
        CopyKey, DeploymentKey, JarKey, JobAssignedKey, JobCancelKey, JobIndexKey, JobKey, JobLiveKey,
        JobOwnerKey, ManifestKey, NameKey, PinKey, RunIndexKey, RunKey, RunLiveKey, RunOwnerKey, RunTokenKey,
        ScheduleKey, UseKey,
    },
    kinds::{self, Class, Retention},
    record::{Job, Run},
};

use super::reads::{At, Records};
use crate::{client::RawStore, exit::Failure};

/// The resident kinds that an invariant of a paged record reads only through [`references`], or not at all. Leaving them out
/// saves checking them for every page.
const UNRELATED: [&str; 8] = [
    DeploymentKey::PREFIX,
    PinKey::PREFIX,
    ManifestKey::PREFIX,
    NameKey::PREFIX,
    CopyKey::PREFIX,
    UseKey::PREFIX,
    JarKey::PREFIX,
    ScheduleKey::PREFIX,
];
/// The number of runs whose jobs one pass compares, at 8 bytes each.
const RUNS_PER_PASS: u64 = 1_000_000;
/// How often in a row a read may find its revision compacted.
const MAX_COMPACTIONS: u32 = 3;

/// Checks every invariant. Returns the violations, and a view of the resident kinds.
pub async fn check(store: &RawStore) -> Result<(Vec<Violation>, View), Failure> {
    let at = At::now(store).await?;
    let resident = at.all(&resident_ranges()).await?;
    let mut violations = check_against(at, &resident, &[]).await?;
    let view = Snapshot::new(at.revision, resident_ranges(), resident.iter().cloned()).into();
    let mut history = History { at, resident: without_unrelated(resident) };
    for prefix in paged_prefixes() {
        let check = async |history: &History, page: Records| {
            let found = check_against(history.at, &page, &history.resident).await?;
            violations.extend(found.into_iter().filter(|it| !is_about_shared_job(it)));
            Ok(())
        };
        history.visit(prefix, check).await?;
    }
    violations.extend(history.shared_jobs().await?);
    let order = |it: &Violation| (it.invariant.len(), it.invariant, it.key.clone(), it.text.clone());
    violations.sort_by_cached_key(order);
    violations.dedup();
    Ok((violations, view))
}

fn paged_prefixes() -> Vec<&'static str> {
    let accumulates = |kind: &kinds::Kind| {
        kind.class == Class::State && matches!(kind.retention, Retention::History | Retention::Period)
    };
    kinds::prefixes(accumulates).chain([JobIndexKey::PREFIX, RunIndexKey::PREFIX]).collect()
}

fn scope() -> Scope {
    Scope::everything().and_indexes()
}

/// Returns the ranges of [`scope`] without the paged prefixes.
fn resident_ranges() -> Vec<KeyRange> {
    let mut ranges = scope().ranges().to_vec();
    for gap in paged_prefixes().into_iter().map(KeyRange::prefix) {
        let around = |range: KeyRange| {
            let before = KeyRange::between(range.key.clone(), range.end.clone().min(gap.key.clone()));
            [before, KeyRange::between(range.key.max(gap.end.clone()), range.end)]
        };
        ranges = ranges.into_iter().flat_map(around).filter(|range| range.key < range.end).collect();
    }
    ranges
}

fn without_unrelated(mut resident: Records) -> Records {
    resident.retain(|kv| !UNRELATED.iter().any(|prefix| kv.key.starts_with(prefix.as_bytes())));
    resident
}

/// Returns the violations of `records`, given the `resident` ones and those that `records` refer to.
async fn check_against(
    at: At<'_>,
    records: &[Arc<KeyValue>],
    resident: &[Arc<KeyValue>],
) -> Result<Vec<Violation>, Failure> {
    let referenced: BTreeSet<_> = records.iter().flat_map(references).collect();
    let referenced = at.keys(&Vec::from_iter(referenced)).await?;
    let mut found = violations_in(at, records.iter().chain(resident).cloned().chain(referenced));
    let own: HashSet<_> = records.iter().map(|kv| String::from_utf8_lossy(&kv.key)).collect();
    // A check that could not finish has no key. I15 may name a node that is not registered.
    let is_paged = |key: &str| paged_prefixes().iter().any(|prefix| key.starts_with(prefix));
    let are_resident = records.first().is_none_or(|kv| !is_paged(&String::from_utf8_lossy(&kv.key)));
    found.retain(|it| {
        it.key.is_empty() || own.contains(it.key.as_str()) || (are_resident && !is_paged(&it.key))
    });
    Ok(found)
}

fn violations_in(at: At<'_>, records: impl IntoIterator<Item = Arc<KeyValue>>) -> Vec<Violation> {
    invariants(&Snapshot::new(at.revision, scope().ranges().to_vec(), records).into())
}

/// Returns the keys of the paged or [`UNRELATED`] records that the invariants of a record read.
fn references(kv: &Arc<KeyValue>) -> Vec<String> {
    let Ok(key) = std::str::from_utf8(&kv.key) else { return Vec::new() };
    if let Some(JobKey { job: id }) = JobKey::decode(key) {
        let Ok(job) = Stored::<Job>::read(kv) else { return Vec::new() };
        let time = NewestFirst::of(job.admitted_at_ms);
        let facets = if job.state.is_terminal() { facets(&job) } else { BTreeSet::new() };
        let entries = facets.iter().map(|facet| JobIndexKey::new(facet, &time, &id).encode());
        let mut keys: Vec<_> = entries.chain([RunKey::new(&job.trigger).encode()]).collect();
        if !job.state.is_terminal() {
            keys.extend(job.packages().map(|package| PinKey::new(&package.unit, &id).encode()));
            keys.extend(job.membership().map(|member| DeploymentKey::new(&member.deployment).encode()));
        }
        return keys;
    }
    if let Some(RunKey { trigger }) = RunKey::decode(key) {
        let Ok(run) = Stored::<Run>::read(kv) else { return Vec::new() };
        let entry = RunIndexKey::new(&NewestFirst::of(run.accepted_at_ms), &trigger);
        return vec![JobKey::new(&run.job).encode(), RunTokenKey::new(&trigger).encode(), entry.encode()];
    }
    let job = (JobIndexKey::decode(key).map(|key| key.job))
        .or_else(|| JobLiveKey::decode(key).map(|key| key.job))
        .or_else(|| JobAssignedKey::decode(key).map(|key| key.job))
        .or_else(|| JobOwnerKey::decode(key).map(|key| key.job))
        .or_else(|| JobCancelKey::decode(key).map(|key| key.job))
        .or_else(|| PinKey::decode(key).map(|key| key.job));
    let run = (RunIndexKey::decode(key).map(|key| key.trigger))
        .or_else(|| RunLiveKey::decode(key).map(|key| key.trigger))
        .or_else(|| RunOwnerKey::decode(key).map(|key| key.trigger))
        .or_else(|| RunTokenKey::decode(key).map(|key| key.trigger));
    job.map(|job| JobKey { job }.encode())
        .into_iter()
        .chain(run.map(|trigger| RunKey { trigger }.encode()))
        .collect()
}

/// True for the part of I7 that compares all runs with each other, which no page can decide.
fn is_about_shared_job(violation: &Violation) -> bool {
    violation.invariant == "I7" && violation.key.starts_with(RunKey::PREFIX)
}

/// The paged records, and the resident ones at the same revision.
struct History<'a> {
    at: At<'a>,
    resident: Records,
}

impl History<'_> {
    /// Visits the pages of a prefix. The invariants hold at every revision, so a compaction only moves on to a later one.
    async fn visit(
        &mut self,
        prefix: &'static str,
        mut visit: impl AsyncFnMut(&Self, Records) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (mut rest, mut compactions) = (Some(KeyRange::prefix(prefix)), 0);
        while let Some(range) = &rest {
            let visited = async {
                if compactions > 0 {
                    self.at = At::now(self.at.store).await?;
                    self.resident = without_unrelated(self.at.all(&resident_ranges()).await?);
                }
                let (page, rest) = self.at.page(range).await?;
                if !page.is_empty() {
                    visit(self, page).await?;
                }
                Ok::<_, Failure>(rest)
            };
            match visited.await {
                Err(failure) if failure.is_compacted() && compactions < MAX_COMPACTIONS => compactions += 1,
                visited => (rest, compactions) = (visited?, 0),
            }
        }
        Ok(())
    }

    /// Finds the runs that name the same job: first by the hashes of their jobs, and then among those that collide.
    async fn shared_jobs(&mut self) -> Result<Vec<Violation>, Failure> {
        let hasher = RandomState::new();
        let hash = |kv: &Arc<KeyValue>| Stored::<Run>::read(kv).ok().map(|run| hasher.hash_one(&run.job));
        let passes = self.at.count(RunKey::PREFIX).await?.div_ceil(RUNS_PER_PASS).max(1);
        let mut repeated = HashSet::new();
        for pass in 0..passes {
            let mut hashes = Vec::new();
            let collect = async |_: &Self, page: Records| {
                hashes.extend(page.iter().filter_map(hash).filter(|hash| hash % passes == pass));
                Ok(())
            };
            self.visit(RunKey::PREFIX, collect).await?;
            hashes.sort_unstable();
            repeated.extend(hashes.windows(2).filter(|pair| pair[0] == pair[1]).map(|pair| pair[0]));
        }
        let mut suspects = Vec::new();
        if !repeated.is_empty() {
            let collect = async |_: &Self, page: Records| {
                suspects
                    .extend(page.into_iter().filter(|kv| hash(kv).is_some_and(|it| repeated.contains(&it))));
                Ok(())
            };
            self.visit(RunKey::PREFIX, collect).await?;
        }
        Ok(violations_in(self.at, suspects).into_iter().filter(is_about_shared_job).collect())
    }
}
