//! Reads and writes the store for as long as a session lasts.

use kv_client::Kv;
use records::{Failure, Plan, Rejection, Scope, View, commit};
use retry_policy::Policy;
use tokio::time::sleep;

use super::ActiveSession;

impl ActiveSession {
    /// Reads a scope from the store, retrying until that succeeds or the session is lost.
    pub async fn load(&self, kv: &dyn Kv, scope: Scope) -> Result<View, Rejection> {
        let mut backoff = Policy::UNAVAILABLE.start();
        loop {
            match View::load(kv, scope.clone()).await {
                Ok(view) => return Ok(view),
                Err(error) => tracing::warn!(%error, "failed to read from the store; retrying"),
            }
            if self.lost.is_cancelled() {
                return Err(Rejection::fenced("this node lost its registration"));
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Commits a plan, retrying store errors until the session is lost. The error is the planner's rejection, or FENCED
    /// if the session was lost.
    pub async fn commit<T: Send>(
        &self,
        kv: &dyn Kv,
        scope: &Scope,
        planner: impl Fn(&View) -> Result<Plan<T>, Rejection> + Send + Sync,
    ) -> Result<T, Rejection> {
        let mut backoff = Policy::UNAVAILABLE.start();
        loop {
            match commit(kv, scope, &planner).await {
                Ok(done) => return Ok(done.result),
                Err(Failure::Rejected(rejection)) => return Err(rejection),
                Err(error) => tracing::warn!(%error, "failed to write to the store; retrying"),
            }
            tokio::select! {
                () = self.lost.cancelled() => return Err(Rejection::fenced("this node lost its registration")),
                () = sleep(backoff.next_delay()) => {}
            }
        }
    }
}
