//! Writes a process's node record under a lease. Nothing is granted or written while the cluster is frozen, has a process
//! that is too old, or another process holds or has reserved the name.

use std::time::Duration;

use kv_client::inspect::Inspect;
use kv_client::{Kv, KvError};
use kv_types::LeaseId;
use records::keys::{NodeKey, NodeSeenKey};
use records::nodes::{Register, is_newcomer, register_unless_reserved, reserving_lease};
use records::record::Node;
use records::version::too_old;
use records::{Failure, Scope, View, commit};
use retry_policy::Policy;

use super::{LEASE_NOT_FOUND, Session};
use crate::watch_cache::change_after;

/// How often the records are read again if the watch reports no change.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// How often the lease of a reservation is checked, whose end changes no record.
const RESERVATION_POLL: Duration = Duration::from_millis(500);
/// How long a replica has to report its version. One that is down delays a newcomer's registration by that time.
const VERSION_TIMEOUT: Duration = Duration::from_millis(500);
/// How often a replica that is too old is asked again. Its upgrade changes no record.
const OLD_REPLICA_POLL: Duration = Duration::from_secs(2);

/// What happens to the lease of a registration attempt that failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnusedLease {
    /// The next attempt renews it and uses it, unless it has expired.
    Reuse,
    /// It is revoked, and the next attempt obtains a new one.
    Revoke,
}

/// A request to register. Set the optional fields after [`Registration::new`].
pub struct Registration<'a> {
    kv: &'a dyn Kv,
    name: &'a str,
    node: &'a Node,
    ttl: Duration,
    /// The backoff between attempts. Defaults to [`Policy::SESSION`].
    pub retry: Policy,
    /// Defaults to [`UnusedLease::Reuse`].
    pub unused_lease: UnusedLease,
    /// Boot ids of earlier processes whose lease may be revoked instead of waiting for it to expire. The caller must
    /// have made sure that they and all their jobs are dead.
    pub predecessors: &'a [String],
}

/// A successful registration.
#[derive(Debug)]
pub struct Registered<T> {
    /// The new session.
    pub session: Session,
    /// The TTL that the store granted, which may differ from the requested one.
    pub ttl: Duration,
    /// The caller's clock just before the lease was requested or renewed. The lease lasts at least `ttl` from then.
    pub sent_at: T,
}

impl<'a> Registration<'a> {
    /// Prepares to register `node` as `name`, under a lease of `ttl`.
    pub fn new(kv: &'a dyn Kv, name: &'a str, node: &'a Node, ttl: Duration) -> Self {
        Self {
            kv,
            name,
            node,
            ttl,
            retry: Policy::SESSION,
            unused_lease: UnusedLease::Reuse,
            predecessors: &[],
        }
    }

    /// Retries until the process is registered. `waiting` receives the reason for each delay.
    pub async fn register<T>(&self, clock: impl Fn() -> T, waiting: impl Fn(&str)) -> Registered<T> {
        let mut backoff = self.retry.start();
        let mut unused = None;
        loop {
            match self.try_register(&mut unused, &clock, &waiting).await {
                Ok(registered) => return registered,
                Err(error) => {
                    waiting(&error.to_string());
                    tracing::warn!(node = self.name, %error, "failed to register the node; retrying");
                }
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    async fn try_register<T>(
        &self,
        unused: &mut Option<(LeaseId, Duration)>,
        clock: impl Fn() -> T,
        waiting: impl Fn(&str),
    ) -> Result<Registered<T>, Failure> {
        self.revoke_predecessor().await?;
        let ended = wait_for_name(self.kv, self.name, self.node, waiting).await?;
        let sent_at = clock();
        let (lease, ttl) = match *unused {
            Some((lease, ttl)) if self.kv.lease_keep_alive(lease).await?.is_some() => (lease, ttl),
            _ => self.kv.lease_grant(0, self.ttl).await.map(|granted| (granted.id, granted.ttl))?,
        };
        let request = Register { name: self.name.to_owned(), node: self.node.clone(), lease };
        let planner = |view: &View| register_unless_reserved(view, &request, ended);
        let failure = match commit(self.kv, &scope_of(self.name), planner).await {
            Ok(done) => return Ok(Registered { session: Session { me: done.result, lease }, ttl, sent_at }),
            Err(failure) => failure,
        };
        match self.unused_lease {
            UnusedLease::Reuse => *unused = Some((lease, ttl)),
            // If the revocation fails too, the lease expires.
            UnusedLease::Revoke => drop(self.kv.lease_revoke(lease).await),
        }
        Err(failure)
    }

    async fn revoke_predecessor(&self) -> Result<(), Failure> {
        if self.predecessors.is_empty() {
            return Ok(());
        }
        let view = View::load(self.kv, Scope::nodes()).await?;
        let held = view.get(&NodeKey { node: self.name.to_owned() }).map_err(Failure::Rejected)?;
        let ours = held.filter(|held| self.predecessors.contains(&held.boot) && held.lease != 0);
        let Some(held) = ours else { return Ok(()) };
        match self.kv.lease_revoke(held.lease).await {
            Ok(()) | Err(KvError::Rejected { code: LEASE_NOT_FOUND, .. }) => {
                tracing::info!(node = self.name, "revoked the lease of this node's previous process");
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }
}

fn scope_of(name: &str) -> Scope {
    Scope::registration().and_key(&NodeSeenKey { node: name.to_owned() })
}

/// Waits until `node` may register as `name`. Passes each rejection to `waiting`, and logs it when the reason changes.
/// Returns the lease of another work directory's reservation, which has ended.
async fn wait_for_name(
    kv: &dyn Kv,
    name: &str,
    node: &Node,
    waiting: impl Fn(&str),
) -> Result<Option<LeaseId>, Failure> {
    // This request is only planned, never executed, so it needs no lease.
    let request = Register { name: name.to_owned(), node: node.clone(), lease: 0 };
    let mut logged = String::new();
    loop {
        let scope = scope_of(name);
        let view = View::load(kv, scope.clone()).await?;
        let (ended, poll) = match reserving_lease(&view, &request)? {
            Some(lease) if kv.lease_time_to_live(lease).await?.is_some() => (None, RESERVATION_POLL),
            ended => (ended, POLL_INTERVAL),
        };
        let (reason, poll) = match register_unless_reserved(&view, &request, ended) {
            Err(rejection) => (rejection.to_string(), poll),
            Ok(_) if !is_newcomer(&view, &request)? => return Ok(ended),
            Ok(_) => match old_replica(kv.inspect()).await {
                Some(problem) => (problem, OLD_REPLICA_POLL),
                None => return Ok(ended),
            },
        };
        waiting(&reason);
        if logged != reason {
            tracing::warn!(node = name, reason, "cannot register the node yet; waiting");
            logged = reason;
        }
        let _ = tokio::time::timeout(poll, change_after(kv, &scope, view.revision())).await;
    }
}

/// Describes a replica that is too old. One that does not respond passes, because it must not keep the cluster from starting.
async fn old_replica(store: Option<&dyn Inspect>) -> Option<String> {
    let members = store?.members(VERSION_TIMEOUT).await.ok()?;
    members.iter().find_map(|member| too_old("replica", &member.name, &member.status.as_ref().ok()?.version))
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use kv_client::inspect::{Alarm, Member, MemberStatus};
    use kv_client::{MemKv, Usage};
    use serde_json::json;
    use tokio::time::timeout;

    use super::*;

    const TTL: Duration = Duration::from_secs(15);

    #[tokio::test(start_paused = true)]
    async fn a_process_says_why_it_waits_for_an_old_one_and_registers_when_that_lease_ends() {
        let kv = MemKv::new();
        let [old, new]: [Node; 2] = ["0.5.0", "0.7.0"].map(|version| {
            serde_json::from_value(json!({ "roles": ["jobmaster"], "version": version, "boot": version }))
                .unwrap()
        });
        let old = Registration::new(&kv, "old", &old, TTL).register(|| (), |_| ()).await.session;
        let registration = Registration::new(&kv, "new", &new, TTL);
        let waiting = |reason: &str| assert!(reason.contains("node old has version 0.5.0"), "{reason}");
        let mut registering = pin!(registration.register(|| (), waiting));
        timeout(TTL / 2, &mut registering).await.unwrap_err();
        assert!(kv.revoke(old.lease));
        timeout(Duration::from_secs(1), registering).await.unwrap();
    }

    /// The version of each replica, or `None` for one that is down.
    struct Replicas([Option<&'static str>; 2]);

    #[async_trait::async_trait]
    impl Inspect for Replicas {
        async fn members(&self, _: Duration) -> Result<Vec<Member>, KvError> {
            let status = |version: &str| MemberStatus {
                version: version.to_owned(),
                leader: None,
                applied: 0,
                usage: Usage { used: 0, quota: 0 },
                errors: Vec::new(),
                term: 0,
                feature_level: 0,
                security: None,
                settings: None,
                rejected_work: None,
            };
            let member = |(id, version): (u64, Option<&str>)| {
                let status = version.map(status).ok_or_else(|| "down".to_owned());
                Member { id, name: format!("r{id}"), url: None, is_voter: true, status }
            };
            Ok((1..).zip(self.0).map(member).collect())
        }

        async fn alarms(&self) -> Result<Vec<Alarm>, KvError> {
            Ok(Vec::new())
        }

        async fn leases(&self) -> Result<Vec<LeaseId>, KvError> {
            Ok(Vec::new())
        }
    }

    #[tokio::test]
    async fn only_a_replica_that_reports_an_old_version_delays_a_registration() {
        assert_eq!(old_replica(Some(&Replicas([None, Some("0.7.0+16538ec6")]))).await, None);
        let problem = old_replica(Some(&Replicas([None, Some("0.5.0")]))).await.unwrap();
        assert!(problem.starts_with("replica r2 has version 0.5.0,"), "{problem}");
    }
}
