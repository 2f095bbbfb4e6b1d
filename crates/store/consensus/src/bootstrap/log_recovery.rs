//! Opens a replica's log, and decides whether the replica may start if the log is damaged.
//!
//! A member starts with what is intact, and does not vote until it is refilled (see `node::refill`). It needs an
//! operator only if no other voter has the lost entries, or if its last vote is unknown.

use std::fmt::Display;
use std::path::Path;

use raft_storage::wal::{Inspection, Watermark};
use raft_storage::{Generation, Identity, LogEntry, Wal};

use super::ownership::{self, membership_of};
use super::upgrade;
use crate::config::{RaftOptions, Seams};
use crate::error::StartError;
use crate::types::payload::decode_entry;
use crate::types::{EntryPayload, Membership};

/// Opens the log in `log_dir`. `member` is the identity, if the replica has joined a cluster. The caller passes the
/// watermark to the log once it has checked whose log this is. Blocks.
pub(super) fn open(
    options: &RaftOptions,
    seams: &Seams,
    log_dir: &Path,
    member: Option<&Identity>,
    checkpoints: &[Generation],
) -> Result<(Wal, Watermark), StartError> {
    let (disk, dir) = (seams.disk.clone(), options.data_dir.as_path());
    let failed =
        |why: &dyn Display| StartError::Disk { dir: dir.display().to_string(), why: why.to_string() };
    let mut watermark = match member {
        Some(_) => {
            Watermark::read(disk.clone(), dir, upgrade::has_watermark(&*disk, dir)).map_err(|e| failed(&e))?
        }
        None => Watermark::new(disk.clone(), dir),
    };
    // Checked before the log is opened, which creates it. Without its directory, it may only have been moved.
    let can_be_refilled = watermark.is_intact() && disk.list(log_dir).is_ok();
    if member.is_some() && !can_be_refilled && !Wal::exists(&*disk, log_dir).map_err(|e| failed(&e))? {
        return Err(missing(options, log_dir, &watermark));
    }
    let positions: Vec<_> = checkpoints.iter().map(|checkpoint| checkpoint.position).collect();
    let wal_options = ownership::marked(options.wal.clone(), &options.node_name);
    let log = Inspection::of(disk, log_dir, wal_options, &watermark, &positions).map_err(|e| failed(&e))?;
    if let (Some(damage), Some(kept), false) = (log.damage(), log.rewritten(), options.force_new_cluster) {
        let membership = kept.iter().rev().find_map(membership_in);
        let membership = membership.or_else(|| checkpoints.iter().find_map(membership_of));
        if !watermark.is_intact() {
            let why = "without an intact watermark file, its last vote is unknown";
            return Err(failed(&format!("{damage}; {why}. {}", advice(options))));
        }
        if log.lost().is_some() && member.is_some_and(|me| is_sole_voter(options, me, membership.as_ref())) {
            return Err(failed(&format!(
                "{damage}; no other voter is known to have the entries. {}",
                advice(options)
            )));
        }
    }
    if let Some(damage) = log.damage() {
        tracing::error!(damage, lost = ?log.lost(), "the Raft log may have lost entries that this replica acknowledged");
    }
    let (wal, recovered) = log.open(&mut watermark).map_err(|e| failed(&e))?;
    if let Some((file, offset, bytes)) = &recovered.torn_tail {
        tracing::info!(file = %file.display(), offset, bytes, "truncated a torn write at the end of the Raft log");
    }
    Ok((wal, watermark))
}

/// Ends the refill of a sole voter, which has no leader to wait for, or rejects its log if entries are lost.
/// `membership` is that of the checkpoint that the replica starts from. Blocks.
pub(super) fn settle_alone(
    files: &ownership::Files<'_>,
    checkpoint: Option<(&Generation, &Membership)>,
) -> Result<(), StartError> {
    let ownership::Files { options, identity, wal, .. } = *files;
    let Some(refill) = wal.refill() else { return Ok(()) };
    let (position, membership) =
        checkpoint.map(|(checkpoint, members)| (checkpoint.position, members)).unzip();
    let logged = files.newest_membership(position.map_or(0, |at| at.index + 1))?;
    if !is_sole_voter(options, identity, logged.as_ref().or(membership)) {
        return Ok(());
    }
    let dir = options.data_dir.display().to_string();
    if let Some(reached) = refill.reached.filter(|reached| Some(*reached) > wal.last().max(position)) {
        return Err(StartError::Identity(format!(
            "data directory {dir}: the log has reached entry {}, but is an older copy or has lost its end, and no \
             other voter is known to have the entries. Put back the newer files if you have them. {}",
            reached.index,
            advice(options)
        )));
    }
    let ended = wal.end_refill().and_then(|()| wal.remove_damaged());
    ended.map_err(|error| StartError::Disk { dir, why: error.to_string() })
}

/// Returns the membership that a log entry sets, if any.
fn membership_in(entry: &LogEntry) -> Option<Membership> {
    match decode_entry(entry.position.term, entry.position.index, entry.payload.clone()).ok()?.payload {
        EntryPayload::Membership(membership) => Some(membership),
        _ => None,
    }
}

fn is_sole_voter(options: &RaftOptions, me: &Identity, membership: Option<&Membership>) -> bool {
    match membership {
        Some(membership) => membership.voter_ids().eq([me.member_id]),
        None => options.initial.len() <= 1,
    }
}

fn advice(options: &RaftOptions) -> String {
    format!(
        "If the cluster has other members, remove {} from it and re-add it with an empty directory. Otherwise \
         restore a backup, or save what is intact with `metastored salvage {} --output FILE` and restore that",
        options.node_name,
        options.data_dir.display()
    )
}

fn missing(options: &RaftOptions, log_dir: &Path, watermark: &Watermark) -> StartError {
    let remedy = if watermark.is_intact() {
        format!("create the empty directory {}, and the leader refills the log", log_dir.display())
    } else {
        format!("remove {} from the cluster and re-add it with an empty directory", options.node_name)
    };
    StartError::Identity(format!(
        "data directory {} belongs to a member, but its Raft log is missing. If the log was moved, set wal-dir. If it \
         is lost, {remedy}. If no other member is left, restore a backup or run metastored salvage",
        options.data_dir.display()
    ))
}
