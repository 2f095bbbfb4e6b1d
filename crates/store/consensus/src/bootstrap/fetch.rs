//! Obtains a state from peers when no local checkpoint can be loaded and the log has been purged.
//!
//! This runs before openraft starts. The replica keeps its vote and its log, so it never returns as an empty voter.
//! It prefers to repair a checkpoint of its own, which needs only single records and works while the peers are waiting
//! here too. Otherwise it fetches the checkpoint of a peer that runs.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use raft_storage::{Generation, Position, Wal};
use retry_policy::Policy;
use state_machine::Version;
use tokio::time::Instant;

use super::recover::Start;
use crate::checkpoint::copies::Search;
use crate::checkpoint::error::CheckpointError;
use crate::checkpoint::extra::decode_extra;
use crate::checkpoint::receive;
use crate::checkpoint::remains::Remains;
use crate::checkpoint::storage::Storage;
use crate::checkpoint::store::Checkpoints;
use crate::checkpoint::transfer::{self, Fetch};
use crate::config::RaftOptions;
use crate::error::StartError;
use crate::seams::workers::{Workers, blocking};
use crate::state::State;
use crate::transport::message::Purpose;
use crate::transport::peers::Peers;
use crate::types::member::Member;
use crate::types::payload::decode_entry;
use crate::types::{EntryPayload, StoredMembership};

/// Number of rounds between two log lines about failed fetches.
const LOG_EVERY: u32 = 20;

/// Returns the members of the newest checkpoint whose description is intact. Blocks.
pub(crate) fn stored_members(storage: &Storage) -> Vec<(u64, Member)> {
    let generations = storage.generations.list().unwrap_or_default().into_iter().flatten();
    let newest = generations.max_by_key(|generation| (generation.position.index, generation.number));
    let stored = newest.and_then(|newest| decode_extra(&newest.extra).ok()).unwrap_or_default();
    stored.membership().nodes().map(|(id, member)| (*id, member.clone())).collect()
}

/// Returns the members of the newest checkpoint, and then those of each membership in the log. Blocks.
pub(crate) fn memberships(wal: &Wal, storage: &Storage) -> Vec<Vec<crate::Member>> {
    let mut memberships = vec![stored_members(storage).into_iter().map(|(_, member)| member).collect()];
    let (first, last) = (wal.first_index(), wal.last().map(|last| last.index));
    let logged = first.zip(last).and_then(|(first, last)| wal.read(first..last + 1).ok()).unwrap_or_default();
    for entry in logged {
        let decoded = decode_entry(entry.position.term, entry.position.index, entry.payload);
        if let Ok(EntryPayload::Membership(membership)) = decoded.map(|entry| entry.payload) {
            memberships.push(membership.nodes().map(|(_, member)| member.clone()).collect());
        }
    }
    memberships
}

/// Returns the peer addresses in `cluster.initial` and in all [`memberships`]. A vacant slot has no data, and is left
/// out. Blocks.
pub(crate) fn addresses(options: &RaftOptions, wal: &Wal, storage: &Storage) -> Vec<String> {
    let members = memberships(wal, storage).concat();
    let started = members.iter().filter(|member| !member.is_vacant());
    let initial = options.initial.iter().map(|member| (&member.name, &member.peer_addr));
    let all = started.map(|member| (&member.name, &member.peer_addr)).chain(initial);
    let others = all.filter(|(name, addr)| **name != options.node_name && **addr != options.peer_addr);
    others.map(|(_, addr)| addr.clone()).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Repairs one of the `damaged` checkpoints, or fetches one at or above `purged`. Retries until peers make that possible.
pub(crate) async fn checkpoint(
    options: &RaftOptions,
    peers: &Arc<Peers>,
    workers: &Arc<dyn Workers>,
    addrs: &[String],
    (purged, damaged): (Position, &[Generation]),
    storage: &Storage,
) -> Result<Start, StartError> {
    let reason = "this replica has no usable checkpoint, and its log has been purged";
    let (files, damaged) = (storage.clone(), damaged.to_vec());
    let thread_failed = |error: io::Error| StartError::Raft(error.to_string());
    if addrs.is_empty() {
        let corrected =
            move || damaged.into_iter().find_map(|generation| Repair::of(&files, generation)?.alone(&files));
        return blocking(&**workers, corrected).await.map_err(thread_failed)?.ok_or_else(|| {
            let dir = options.data_dir.display();
            StartError::Recovery(format!(
                "{reason}; there is no peer to fetch one from: put back any file that was moved out of {dir}, run \
                 metastored salvage {dir}, or restore a backup"
            ))
        });
    }
    tracing::warn!(
        ?purged,
        "{reason}; repairing one with records from peers, or fetching a checkpoint from a peer"
    );
    // Nothing is running yet, so the checkpoint store needs no state.
    let empty = Arc::new(State::new(state_machine::Core::new(), StoredMembership::default()));
    let checkpoints = Arc::new(Checkpoints::new(workers.clone(), storage.clone(), empty, None, None));
    let mut backoff = Policy::SESSION.start_seeded(peers.me.member_id);
    let newest = move || damaged.into_iter().find_map(|generation| Repair::of(&files, generation));
    let mut repair = blocking(&**workers, newest).await.map_err(thread_failed)?;
    for round in 0u32.. {
        if let Some(pending) = &mut repair {
            pending.search.ask_peers(peers, addrs).await;
        }
        if let Some(complete) = repair.take_if(|pending| pending.search.wanted.is_empty()) {
            let storage = storage.clone();
            match blocking(&**workers, move || complete.finish(&storage)).await {
                Ok(Ok(start)) => return Ok(start),
                Ok(Err(error)) => tracing::warn!(%error, "failed to repair a checkpoint"),
                Err(error) => return Err(thread_failed(error)),
            }
        }
        for addr in addrs {
            match fetch_from(peers, &checkpoints, addr, purged.index, options.timing.install).await {
                Ok(start) => return Ok(start),
                Err(error) if round % LOG_EVERY == 0 => tracing::warn!(
                    addr,
                    %error,
                    "failed to fetch a checkpoint from a peer; retrying. If no member can start, stop this one and run \
                     metastored salvage, or restore a backup"
                ),
                Err(_) => {}
            }
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
    unreachable!("the retry loop is unbounded")
}

/// A checkpoint that can be loaded once its damaged versions have copies. All methods block.
struct Repair {
    generation: Generation,
    remains: Remains,
    search: Search,
}

impl Repair {
    /// Returns `None` if single records cannot repair the checkpoint.
    fn of(storage: &Storage, generation: Generation) -> Option<Self> {
        let remains = Remains::of(storage, &generation).ok()?.filter(|remains| !remains.lacks_versions())?;
        let mut search = remains.search_versions();
        search.look_locally(storage, None);
        Some(Self { generation, remains, search })
    }

    /// Finishes without peers, if that loses nothing. A file that is missing may only have been moved.
    fn alone(mut self, storage: &Storage) -> Option<Start> {
        for (selection, _) in &self.remains.unreadable {
            self.search.correct(selection.table());
        }
        let needs_peers = !self.search.wanted.is_empty() || !self.remains.lost.is_empty();
        if needs_peers {
            return None;
        }
        self.finish(storage).ok()
    }

    fn finish(self, storage: &Storage) -> Result<Start, CheckpointError> {
        let Self { generation, mut remains, search } = self;
        remains.versions.extend(search.found.values().filter_map(|payload| Version::decode(payload)));
        let unreadable = std::mem::take(&mut remains.unreadable);
        let loaded = remains.load(storage, &generation)?;
        // The running replica writes the copies, from its state.
        for (selection, _) in unreadable {
            storage.damage.report(&selection.table().damaged("a version was unreadable at startup"));
        }
        Ok(Start::of(generation, loaded))
    }
}

/// Fetches from one peer, and resumes after interruptions. Another peer would start from the beginning, so this one
/// is retried without progress for as long as the transfer has taken so far, up to `max_stall`.
pub(crate) async fn fetch_from(
    peers: &Peers,
    checkpoints: &Arc<Checkpoints>,
    addr: &str,
    at_least: u64,
    max_stall: Duration,
) -> io::Result<Start> {
    let mut backoff = Policy::CONNECTION.start_seeded(peers.me.member_id);
    let began = Instant::now();
    let mut retry_until = began;
    loop {
        let before = checkpoints.partial();
        let error = match attempt(peers, checkpoints, addr, at_least).await {
            Ok(start) => return Ok(start),
            Err(error) => error,
        };
        let after = checkpoints.partial();
        if after.is_some() && after != before {
            tracing::warn!(addr, %error, "checkpoint transfer was interrupted; reconnecting to resume it");
            retry_until = Instant::now() + began.elapsed().min(max_stall);
            backoff.reset();
        } else if after.is_none() || Instant::now() >= retry_until {
            return Err(error);
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

async fn attempt(
    peers: &Peers,
    checkpoints: &Arc<Checkpoints>,
    addr: &str,
    at_least: u64,
) -> io::Result<Start> {
    let stream = peers.open(&peers.me.hello(Purpose::FetchCheckpoint, 0), addr).await?;
    let (mut reader, mut writer) = tokio::io::split(stream);
    let partial = checkpoints.partial().map(|(fingerprint, _)| fingerprint);
    transfer::write_message(&mut writer, &Fetch { at_least, partial }).await?;
    let offer = receive::read_offer(&mut reader).await?;
    let offer = offer.ok_or_else(|| io::Error::other("the peer has no checkpoint that is recent enough"))?;
    if offer.start.position().index < at_least {
        return Err(io::Error::other("the peer's checkpoint is older than the start of this replica's log"));
    }
    let never = std::future::pending();
    let (data, _) = Box::pin(receive::receive(checkpoints, &mut reader, &mut writer, offer, never)).await?;
    let (Some(generation), Some(loaded)) = data.into_parts() else {
        return Err(io::Error::other("the received checkpoint is empty"));
    };
    Ok(Start::of(generation, loaded))
}
