//! Names the caller of a request, and chooses the flow in which its write waits when the store is overloaded.
//!
//! Callers share the capacity equally. Each has separate flows for control traffic, which goes first. Control traffic is
//! recognised by its keys and not by its caller, so that it is the same in a cluster without authentication.

use std::fmt;
use std::net::IpAddr;

use fair_queue::Flow;
use kv_types::{Command, Compare, Op, Txn};
use reserved_keys::{FLINK_HA, KINDS};

use super::Context;
use crate::auth::caller::Caller;
use crate::auth::policy::Principal;

/// The prefix of a key that only a submission requires to be absent.
const RUN_TOKEN: &[u8] = b"/run-token/";

/// Who gets one fair share. A user's connections share it, and so do those of a host without credentials.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum CallerName {
    /// A store user, a Flink cluster, or the common name of a certificate.
    Authenticated(String),
    Host(IpAddr),
    /// The user id of a process at a Unix socket.
    LocalUser(u32),
    /// A dispatcher or a node in the replica's own process.
    InProcess,
}

impl CallerName {
    /// `principal` is `None` if the caller has not been authenticated.
    pub(super) fn of(caller: &Caller, principal: Option<&Principal>) -> Self {
        match (principal, &caller.certificate) {
            (Some(Principal::User(identity)), _) => Self::Authenticated(identity.user.clone()),
            (Some(Principal::Flink(cluster)), _) => Self::Authenticated(cluster.clone()),
            (Some(Principal::Admin | Principal::Service(_)), Some(holder)) => {
                Self::Authenticated(holder.common_name.clone())
            }
            _ => match (caller.process, caller.address) {
                (Some(process), _) => Self::LocalUser(process.uid()),
                (None, Some(address)) => Self::Host(address.ip().to_canonical()),
                (None, None) => Self::InProcess,
            },
        }
    }

    pub(super) fn flow_of(&self, command: &Command) -> Flow {
        match Traffic::of(command) {
            traffic @ (Traffic::Writes | Traffic::Submissions | Traffic::Leases) => Flow::of((self, traffic)),
            traffic @ (Traffic::Records | Traffic::Administration) => Flow::control_of((self, traffic)),
        }
    }
}

impl fmt::Display for CallerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Authenticated(name) => f.write_str(name),
            Self::Host(address) => address.fmt(f),
            Self::LocalUser(uid) => write!(f, "uid {uid}"),
            Self::InProcess => f.write_str("this process"),
        }
    }
}

impl Context {
    /// Names a caller by its credential if that is valid, and otherwise by its address. The state must not be locked.
    pub(crate) fn caller_name(&self, caller: &Caller) -> CallerName {
        CallerName::of(caller, self.policy.principal(&self.core.read(), caller).ok().as_ref())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Traffic {
    Writes,
    /// A dispatcher's transactions that admit runs.
    Submissions,
    /// Grants and revocations. A program may ask for a lease with every put, so they have no priority.
    Leases,
    /// All other writes of dispatchers, nodes and Flink: those that keep, move, cancel and end jobs.
    Records,
    /// Compactions and changes of users, with which an operator may end the overload.
    Administration,
}

impl Traffic {
    fn of(command: &Command) -> Self {
        let of_key = |key: &[u8]| if is_record(key) { Self::Records } else { Self::Writes };
        match command {
            Command::Put(put) => of_key(&put.key),
            Command::DeleteRange(delete) => of_key(&delete.range.key),
            Command::Txn(txn) if is_submission(txn) => Self::Submissions,
            Command::Txn(txn) => first_written_key(txn).map_or(Self::Writes, of_key),
            Command::LeaseGrant { .. } | Command::LeaseRevoke { .. } => Self::Leases,
            _ => Self::Administration,
        }
    }
}

fn is_record(key: &[u8]) -> bool {
    let has_prefix = |prefix: &str| key.starts_with(prefix.as_bytes());
    has_prefix("/") && (has_prefix(FLINK_HA) || KINDS.iter().any(|kind| has_prefix(kind.prefix)))
}

/// A dispatcher merges concurrent writes into nested transactions. Those are a submission only if all of them are.
fn is_submission(txn: &Txn) -> bool {
    if txn.compare.is_empty() {
        return !txn.success.is_empty()
            && txn.success.iter().all(|op| matches!(op, Op::Txn(inner) if is_submission(inner)));
    }
    let requires_new_token = |compare: &Compare| {
        compare.range.key.starts_with(RUN_TOKEN) && *compare == Compare::absent(compare.range.key.clone())
    };
    txn.compare.iter().any(requires_new_token)
}

fn first_written_key(txn: &Txn) -> Option<&[u8]> {
    txn.ops().find_map(|op| match op {
        Op::Put(put) => Some(&put.key[..]),
        Op::DeleteRange(delete) => Some(&delete.range.key[..]),
        Op::Txn(inner) => first_written_key(inner),
        Op::Range(_) => None,
    })
}

#[cfg(test)]
mod tests {
    use kv_types::PutRequest;

    use super::*;

    fn txn(compare: Vec<Compare>, success: Vec<Op>) -> Txn {
        Txn { compare, success, failure: Vec::new() }
    }

    #[test]
    fn the_writes_that_keep_and_cancel_jobs_are_control_traffic_and_submissions_are_not() {
        let put = |key: &'static str| Command::Put(PutRequest { key: key.into(), ..PutRequest::default() });
        let submission = txn(vec![Compare::absent("/run-token/a")], vec![Op::put("/run/a", "")]);
        let cancel = txn(vec![Compare::exists("/run-token/a")], vec![Op::put("/job-cancel/1", "")]);
        let merged = |txns: [&Txn; 2]| txn(Vec::new(), txns.map(|txn| Op::Txn(txn.clone())).to_vec());
        for (command, expected) in [
            (put("/registry/pods/a"), Traffic::Writes),
            (put("/job-owner/1"), Traffic::Records),
            (put("/flink-ha/cluster/checkpoint"), Traffic::Records),
            (Command::Txn(txn(Vec::new(), Vec::new())), Traffic::Writes),
            (Command::Txn(merged([&submission, &submission])), Traffic::Submissions),
            (Command::Txn(merged([&submission, &cancel])), Traffic::Records),
            (Command::Txn(submission), Traffic::Submissions),
            (Command::Txn(cancel), Traffic::Records),
            (Command::LeaseGrant { id: 1, ttl: 10 }, Traffic::Leases),
            (Command::Compact(1), Traffic::Administration),
        ] {
            assert_eq!(Traffic::of(&command), expected, "{command:?}");
        }
        assert!(KINDS.iter().any(|kind| kind.prefix.as_bytes() == RUN_TOKEN));
    }
}
