//! Connects the [`ClusterClock`] of a dispatcher or a node to the store.

use std::sync::Arc;

use cluster_clock::{Agreement, ClusterClock, Now, Query, Role, Verdict};
use kv_client::{Kv, KvError};
use retry_policy::Policy;
use server_runtime::Shutdown;

/// The time for one process's planners. Clones share it.
#[derive(Clone)]
pub struct MemberClock {
    kv: Arc<dyn Kv>,
    clock: Arc<ClusterClock>,
}

impl MemberClock {
    /// Votes with this host's clock and follows the cluster's time, until `shutdown`.
    pub fn start(kv: Arc<dyn Kv>, role: Role, name: &str, shutdown: &Shutdown) -> Self {
        let member = Self { kv, clock: Arc::new(ClusterClock::voting(role, name)) };
        let follower = member.clone();
        let follow = async move { follower.clock.follow(|query| follower.ask(query)).await };
        tokio::spawn(shutdown.token().run_until_cancelled_owned(follow));
        member
    }

    /// Creates a clock that makes no call by itself, for the status routes of a replica, which keeps the calendar.
    pub fn idle(kv: Arc<dyn Kv>) -> Self {
        Self { kv, clock: Arc::new(ClusterClock::reading()) }
    }

    /// Returns the time without a call. After an outage of the store, its steady time is briefly ahead.
    pub fn now(&self) -> Now {
        self.clock.now()
    }

    /// Returns the time as the leader reports it now.
    pub async fn refresh(&self) -> Result<Now, KvError> {
        self.clock.compare(|query| self.ask(query)).await?;
        Ok(self.now())
    }

    /// Waits until [`Self::refresh`] succeeds. A process must do so before it registers, and so before it dates anything.
    pub async fn until_current(&self, waiting: impl Fn(&str)) {
        let mut backoff = Policy::UNAVAILABLE.start();
        while let Err(error) = self.refresh().await {
            waiting(&error.to_string());
            tracing::warn!(%error, "failed to read the cluster's time, which the registration needs; retrying");
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Returns the time, or `None` until the store has responded once.
    pub fn known(&self) -> Option<Now> {
        self.clock.has_compared().then(|| self.now())
    }

    /// False while the calendar must not start a run: see [`ClusterClock::is_settled`].
    pub fn is_settled(&self) -> bool {
        self.clock.is_settled()
    }

    /// Asks the leader which clocks are wrong. Returns `None` if the store does not compare them.
    pub async fn agreement(&self) -> Result<Option<Agreement>, KvError> {
        let verdict = self.ask(Query { ballot: None, wants_agreement: true }).await?;
        Ok(verdict.and_then(|verdict| verdict.agreement))
    }

    async fn ask(&self, query: Query) -> Result<Option<Verdict>, KvError> {
        match self.kv.inspect() {
            Some(store) => store.compare_clocks(query).await,
            None => Ok(None),
        }
    }
}
