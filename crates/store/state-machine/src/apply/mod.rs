//! Executes commands, with one submodule per command. Each updates the state and returns its [`Effect`].

mod authorize;
mod change_auth;
mod compact;
mod delete_range;
mod lease_expire;
mod lease_grant;
mod lease_keep_alive;
mod lease_revoke;
mod put;
mod register_origin;
mod set_alarm;
mod set_cluster;
mod txn;

use kv_types::{AuthRejection, Command, Origin, Rejection, Response};
use smallvec::SmallVec;

pub(crate) use self::authorize::{changes_rights, is_denied_txn};
pub(crate) use self::txn::lookup_txn;
use crate::core::{Core, EntryPosition};
use crate::dedup::Admission;
use crate::history::Written;
use crate::validate;
use crate::values::{DeferredReply, Loaded};
use crate::write::Write;

/// The result of a successful command.
pub(crate) struct Effect {
    /// The response for the client.
    pub(crate) response: Response,
    /// The revisions it wrote: none, one, or one per expired lease.
    pub(crate) written: SmallVec<Written, 1>,
    /// The parts of the response that wait for stored values.
    pub(crate) deferred: DeferredReply,
}

impl Effect {
    fn new(response: Response, written: impl IntoIterator<Item = Written>) -> Self {
        Self { response, written: written.into_iter().collect(), deferred: DeferredReply::default() }
    }

    /// Commits a write.
    fn of(response: Response, mut write: Write<'_>) -> Self {
        Self { deferred: std::mem::take(&mut write.deferred), ..Self::new(response, write.finish()) }
    }

    fn silent(response: Response) -> Self {
        Self::new(response, None)
    }
}

/// Decides whether to execute a command. A registration is applied first, so that its own sequence number is admitted.
pub(crate) fn admit(
    core: &mut Core,
    origin: Origin,
    low_water: u64,
    seq: u64,
    command: &Command,
) -> Admission {
    if *command == Command::RegisterOrigin
        && let Err(rejection) = register_origin::apply(core, origin, low_water)
    {
        return Admission::Rejected(rejection);
    }
    core.dedup.admit(origin, seq)
}

/// Executes a command of the entry `at`. A rejected command changes nothing.
pub(crate) fn execute(
    core: &mut Core,
    at: EntryPosition,
    command: Command,
    loaded: &Loaded,
) -> Result<Effect, Rejection> {
    validate::check(&command)?;
    match command {
        Command::AsUser { who, command } => {
            authorize::check(core, Some(&who), &command)?;
            run(core, at, *command, loaded)
        }
        command => {
            authorize::check(core, None, &command)?;
            run(core, at, command, loaded)
        }
    }
}

fn run(core: &mut Core, at: EntryPosition, command: Command, loaded: &Loaded) -> Result<Effect, Rejection> {
    match command {
        Command::RegisterOrigin | Command::LeaseTick => Ok(Effect::silent(Response::Done)),
        Command::Put(request) => put::apply(core, request, loaded),
        Command::DeleteRange(request) => Ok(delete_range::apply(core, &request)),
        Command::Txn(txn) => txn::apply(core, txn, loaded),
        Command::Compact(revision) => compact::apply(core, revision),
        Command::LeaseGrant { id, ttl } => lease_grant::apply(core, id, ttl),
        Command::LeaseRevoke { id } => lease_revoke::apply(core, id),
        Command::LeaseKeepAlive { ids } => Ok(lease_keep_alive::apply(core, &ids)),
        Command::LeaseExpire { term, ids } => Ok(lease_expire::apply(core, at, term, &ids)),
        Command::SetCluster { cluster_id, name, feature_level } => {
            set_cluster::apply(core, cluster_id, name, feature_level)
        }
        Command::SetAlarm { alarm, raised } => Ok(set_alarm::apply(core, alarm, raised)),
        Command::Auth(change) => change_auth::apply(core, &change),
        // A nested `AsUser` would let one user act as another.
        Command::AsUser { .. } => Err(AuthRejection::Denied.into()),
    }
}
