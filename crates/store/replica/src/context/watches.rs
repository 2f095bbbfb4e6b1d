//! Serves watch streams with the permissions of their callers, for as long as those hold.

use std::sync::{Arc, OnceLock};

use etcd_api::pb::etcdserverpb::WatchRequest;
use futures_util::Stream;
use kv_types::{Identity, KeyRange};
use server_runtime::overload::Work;
use tonic::Status;

use super::{Context, CoreHistory};
use crate::auth::caller::Caller;
use crate::auth::need::Need;
use crate::auth::policy::{Denial, Principal};
use crate::watch::{Converted, KeyFilter, Responses, StreamEnv, WatchRights, serve_filtered};

/// Names a denial in the audit log.
const ACTION: &str = "Watch";

impl Context {
    /// Serves a watch stream with the permissions of `caller`.
    pub(crate) fn serve_watches(
        self: &Arc<Self>,
        caller: Caller,
        requests: impl Stream<Item = Result<WatchRequest, Status>> + Send + Unpin + 'static,
        requires_leader: bool,
        converted: Option<Converted>,
    ) -> Responses {
        let filter = match self.policy.principal(&self.core.read(), &caller) {
            Ok(Principal::Service(profile)) => Some(KeyFilter(Arc::new(move |key| profile.can_read(key)))),
            _ => None,
        };
        let (overload, name) = (self.overload.clone(), self.caller_name(&caller));
        let rights = CallerRights {
            context: self.clone(),
            caller,
            is_filtered: filter.is_some(),
            token_user: OnceLock::new(),
        };
        let env = StreamEnv { converted, ..self.stream_env(Arc::new(rights)) };
        let responses = serve_filtered(env, filter, requests, requires_leader);
        responses.handle().on_eviction(move || overload.rejected(Work::Read, name));
        responses
    }

    /// Returns what a watch stream needs from this replica.
    pub(crate) fn stream_env(&self, rights: Arc<dyn WatchRights>) -> StreamEnv {
        StreamEnv {
            rights,
            hub: self.hub.clone(),
            history: Arc::new(CoreHistory(self.core.clone(), self.workers.clone())),
            headers: self.headers.clone(),
            converted: None,
            has_leader: self.has_leader.clone(),
            leader_patience: self.leader_grace,
            progress_interval: self.progress_interval,
            shutdown: self.shutdown.clone(),
        }
    }
}

struct CallerRights {
    context: Arc<Context>,
    caller: Caller,
    /// True if the stream drops the events of keys outside the certificate's role.
    is_filtered: bool,
    /// The user and the password version that the token names. Later checks use it instead of the token, so that a watch
    /// outlasts the token's expiry, and a change of roles costs no signature check for each watch.
    token_user: OnceLock<Identity>,
}

impl CallerRights {
    fn need<'a>(&self, range: &'a KeyRange) -> Need<'a> {
        if self.is_filtered { Need::FilteredWatch(range) } else { Need::Read(range) }
    }

    fn check_open(&self, range: &KeyRange) -> Result<(), Denial> {
        let policy = &self.context.policy;
        if !policy.rechecks_watches {
            return Ok(());
        }
        let core = self.context.core.read();
        let principal = match self.token_user.get() {
            Some(user) if core.auth().is_enabled() => Principal::User(user.clone()),
            _ => policy.principal(&core, &self.caller)?,
        };
        policy.permit(&core, &self.caller, principal, self.need(range)).map(drop)
    }
}

impl WatchRights for CallerRights {
    fn admit(&self, range: &KeyRange) -> Result<(), Status> {
        let Self { context, caller, .. } = self;
        let checked = context.policy.check(&context.core.read(), caller, self.need(range));
        let principal = checked.map_err(|denial| context.deny(caller, ACTION, denial))?;
        if let Principal::User(user) = principal
            && caller.token.is_some()
        {
            self.token_user.get_or_init(|| user);
        }
        Ok(())
    }

    fn allows(&self, range: &KeyRange) -> bool {
        self.check_open(range).is_ok()
    }

    fn confirm(&self, range: &KeyRange) -> Result<(), Status> {
        self.check_open(range).map_err(|denial| self.context.deny(&self.caller, ACTION, denial))
    }
}
