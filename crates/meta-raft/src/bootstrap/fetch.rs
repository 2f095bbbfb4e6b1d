//! Fetches a checkpoint from a peer when all local ones are damaged and the log has been purged.
//!
//! This runs before openraft starts. The replica keeps its vote and its log, so it never returns as an empty voter.

use std::io;
use std::sync::Arc;

use meta_store::{Position, Wal};
use retry_policy::Policy;
use tokio::time::Instant;

use super::recover::Start;
use crate::checkpoint::receive::{self, Receiver};
use crate::checkpoint::storage::Storage;
use crate::checkpoint::store::Checkpoints;
use crate::checkpoint::transfer::{self, Fetch};
use crate::config::RaftOptions;
use crate::error::StartError;
use crate::seams::workers::Workers;
use crate::state::State;
use crate::transport::message::Purpose;
use crate::transport::peers::Peers;
use crate::types::payload::decode_entry;
use crate::types::{EntryPayload, StoredMembership};

/// Number of rounds between two log lines about failed fetches.
const LOG_EVERY: u32 = 20;

/// Returns the peer addresses in `cluster.initial` and in all memberships in the log.
pub(crate) fn addresses(options: &RaftOptions, wal: &Wal) -> Vec<String> {
    let mut addrs: Vec<String> =
        options.initial.iter().filter(|m| m.name != options.node_name).map(|m| m.peer_addr.clone()).collect();
    let (first, last) = (wal.first_index(), wal.last().map(|last| last.index));
    let logged = first.zip(last).and_then(|(first, last)| wal.read(first..last + 1).ok()).unwrap_or_default();
    for entry in logged {
        let decoded = decode_entry(entry.position.term, entry.position.index, entry.payload);
        if let Ok(EntryPayload::Membership(membership)) = decoded.map(|entry| entry.payload) {
            let others = membership.nodes().filter(|(_, member)| member.name != options.node_name);
            addrs.extend(others.map(|(_, member)| member.peer_addr.clone()));
        }
    }
    addrs.sort();
    addrs.dedup();
    addrs
}

/// Fetches a checkpoint at or above `purged`. Retries until a peer provides one.
pub(crate) async fn checkpoint(
    options: &RaftOptions,
    peers: &Arc<Peers>,
    workers: &Arc<dyn Workers>,
    addrs: &[String],
    purged: Position,
    storage: &Storage,
) -> Result<Start, StartError> {
    let reason = "this replica has no usable checkpoint, and its log has been purged";
    if addrs.is_empty() {
        return Err(StartError::Recovery(format!(
            "{reason}; there is no peer to fetch one from: restore a backup"
        )));
    }
    tracing::warn!(?purged, "{reason}; fetching a checkpoint from a peer");
    // Nothing is running yet, so the checkpoint store needs no state.
    let empty = Arc::new(State::new(meta_core::Core::new(), StoredMembership::default()));
    let checkpoints = Arc::new(Checkpoints::new(workers.clone(), storage.clone(), empty, None, None));
    let receiver = Receiver { checkpoints, silence: options.timing.install };
    let mut backoff = Policy::SESSION.start_seeded(peers.me.member_id);
    for round in 0u32.. {
        for addr in addrs {
            match fetch_from(peers, &receiver, addr, purged).await {
                Ok(start) => return Ok(start),
                Err(error) if round % LOG_EVERY == 0 => {
                    tracing::warn!(addr, %error, "failed to fetch a checkpoint from a peer; retrying")
                }
                Err(_) => {}
            }
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
    unreachable!("the retry loop is unbounded")
}

/// Fetches from one peer, and resumes after interruptions. Another peer would start from the beginning, so this one
/// is retried without progress for as long as the transfer has taken so far, up to the receiver's silence limit.
async fn fetch_from(peers: &Peers, receiver: &Receiver, addr: &str, purged: Position) -> io::Result<Start> {
    let mut backoff = Policy::CONNECTION.start_seeded(peers.me.member_id);
    let began = Instant::now();
    let mut retry_until = began;
    loop {
        let before = receiver.checkpoints.partial();
        let error = match attempt(peers, receiver, addr, purged).await {
            Ok(start) => return Ok(start),
            Err(error) => error,
        };
        let after = receiver.checkpoints.partial();
        if after.is_some() && after != before {
            tracing::warn!(addr, %error, "checkpoint transfer was interrupted; reconnecting to resume it");
            retry_until = Instant::now() + began.elapsed().min(receiver.silence);
            backoff.reset();
        } else if after.is_none() || Instant::now() >= retry_until {
            return Err(error);
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

async fn attempt(peers: &Peers, receiver: &Receiver, addr: &str, purged: Position) -> io::Result<Start> {
    let (stream, resumable) = transfer::connect(peers, Purpose::FetchCheckpoint, 0, addr).await?;
    let (mut reader, mut writer) = tokio::io::split(stream);
    if resumable {
        let partial = receiver.checkpoints.partial().map(|(fingerprint, _)| fingerprint);
        transfer::write_message(&mut writer, &Fetch { at_least: purged.index, partial }).await?;
    } else {
        transfer::write_message(&mut writer, &purged.index).await?;
    }
    let offer = receive::read_offer(&mut reader).await?;
    let offer = offer.ok_or_else(|| io::Error::other("the peer has no checkpoint that is recent enough"))?;
    if offer.start.position().index < purged.index {
        return Err(io::Error::other("the peer's checkpoint is older than the start of this replica's log"));
    }
    let never = std::future::pending();
    let (data, _) = if resumable {
        receiver.receive(&mut reader, &mut writer, offer, never).await?
    } else {
        // A sender of protocol 1 reads no keep-alives, and would reset the connection if it closed with some unread.
        receiver.receive(&mut reader, &mut tokio::io::sink(), offer, never).await?
    };
    let (Some(generation), Some(loaded)) = data.into_parts() else {
        return Err(io::Error::other("the received checkpoint is empty"));
    };
    Ok(Start::of(generation, loaded))
}
