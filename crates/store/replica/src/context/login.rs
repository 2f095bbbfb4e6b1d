//! Exchanges a user name and password for a token, for both gRPC and HTTP clients.

use std::time::Duration;

use etcd_api::status::TOO_MANY_REQUESTS;
use fair_queue::Flow;
use kv_types::{AuthRejection, Identity};
use tokio::time::Instant;
use tonic::{Code, Status};

use super::Context;
use super::flows::CallerName;
use crate::auth::audit::Entry;
use crate::auth::auth_error;
use crate::auth::caller::Caller;
use crate::auth::login_limit::Source;
use crate::auth::passwords;
use crate::auth::rejection_of;
use crate::auth::tokens::Grant;
use crate::rpc::deadline::Deadline;

impl Context {
    /// Verifies a user's password and returns a token.
    pub(crate) async fn log_in(
        &self,
        caller: &Caller,
        name: &str,
        password: String,
        deadline: &Deadline,
    ) -> Result<String, Status> {
        let result = self.try_log_in(caller, name, password, deadline).await;
        if let Err(status) = &result
            && is_rejection(status)
        {
            // An unknown name may be a password that was typed into the wrong field.
            let is_known = self.core.read().auth().users().contains_key(name);
            let target = if is_known { format!("user {name}") } else { "unknown user".to_owned() };
            Entry::new(caller, None, "Authenticate", target).denied(status);
        }
        result
    }

    async fn try_log_in(
        &self,
        caller: &Caller,
        name: &str,
        password: String,
        deadline: &Deadline,
    ) -> Result<String, Status> {
        let arrived = Instant::now();
        let source = Source::new(caller.address, caller.process.map(|process| process.uid()), name);
        self.login_limit.check(&source).map_err(rate_limited)?;
        self.read_index(deadline).await?;
        let (grant, hash) = {
            let core = self.core.read();
            if !core.auth().is_enabled() {
                return Err(auth_error(AuthRejection::NotEnabled));
            }
            let failed = |rejection| {
                self.login_limit.record(source, false);
                auth_error(rejection)
            };
            let user = core.auth().users().get(name).ok_or_else(|| failed(AuthRejection::Failed))?;
            let hash = user.password.clone().ok_or_else(|| failed(AuthRejection::NoPassword))?;
            // If the password changes from here on, the token names the old one and is rejected on use.
            (Grant::new(&core, Identity { user: name.to_owned(), since: user.since }), hash)
        };
        // The worker checks the limit again and records the result, so that neither concurrent guesses nor a client
        // that disconnects can evade it.
        let limit = self.login_limit.clone();
        let user_and_host = format!("{name} at {}", CallerName::of(caller, None));
        let timeout = deadline.timeout.saturating_sub(arrived.elapsed());
        let verify = self.passwords.run(Flow::of(source), user_and_host, timeout, move || {
            limit.check(&source).map_err(rate_limited)?;
            let matches = passwords::matches(&password, &hash);
            limit.record(source, matches);
            if matches { Ok(()) } else { Err(auth_error(AuthRejection::Failed)) }
        });
        tokio::time::timeout(deadline.timeout, verify).await.map_err(|_| deadline.expired())???;
        self.policy.tokens.issue(&grant)
    }
}

fn rate_limited(wait: Duration) -> Status {
    let seconds = wait.as_millis().div_ceil(1_000);
    Status::resource_exhausted(format!(
        "metastore: too many failed logins from this address: retry in {seconds} s"
    ))
}

/// True if a login failed because of its credentials or the rate limit, not because the cluster is unavailable or
/// overloaded.
fn is_rejection(status: &Status) -> bool {
    matches!(rejection_of(status), Some(AuthRejection::Failed | AuthRejection::NoPassword))
        || (status.code() == Code::ResourceExhausted && status.message() != TOO_MANY_REQUESTS)
}
