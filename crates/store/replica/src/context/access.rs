//! Authorizes requests against the replica's state, proposes commands for their callers, and writes the audit log.

use futures_util::future::BoxFuture;
use kv_types::{Access, AuthRejection, Command, Identity, KeyRange, Response, Revision};
use parking_lot::RwLockReadGuard;
use reserved_keys::node_identity::confine;
use reserved_keys::protection::overlaps_of_command;
use state_machine::Core;
use tonic::{Code, Request, Status};

use super::Context;
use super::deletions::covers_records;
use super::flows::CallerName;
use crate::auth::audit::{Entry, Pending, action_of, describe_range, target_of};
use crate::auth::auth_error;
use crate::auth::caller::Caller;
use crate::auth::need::Need;
use crate::auth::policy::{Denial, Principal, is_denial};
use crate::auth::roles::touches_tokens;
use crate::rpc::deadline::Deadline;

type Applied = Result<(Revision, Response), Status>;

/// Maximum number of times that a command is proposed again because its caller's identity changed in flight.
const IDENTITY_RETRIES: usize = 2;

impl Context {
    /// Checks a caller's permissions, and returns the state that they were checked against. Audits a denial.
    pub(crate) fn authorize(
        &self,
        caller: &Caller,
        action: &str,
        need: Need<'_>,
    ) -> Result<RwLockReadGuard<'_, Core>, Status> {
        let core = self.core.read();
        match self.policy.check(&core, caller, need) {
            Ok(_) => Ok(core),
            Err(denial) => {
                drop(core);
                Err(self.deny(caller, action, denial))
            }
        }
    }

    /// Audits a denial and returns its status. The state must not be locked.
    pub(crate) fn deny(&self, caller: &Caller, action: &str, denial: Denial) -> Status {
        let target = denial.range.as_ref().map(describe_range).unwrap_or_default();
        self.entry(caller, action, target).denied(&denial.status);
        denial.status
    }

    /// Begins the audit entry of an administrative call. The state must not be locked.
    pub(crate) fn audit(&self, caller: &Caller, action: &str, target: String) -> Pending {
        self.entry(caller, action, target).pending()
    }

    fn entry(&self, caller: &Caller, action: &str, target: String) -> Entry {
        let principal = self.policy.principal(&self.core.read(), caller);
        Entry::new(caller, principal.ok(), action, target)
    }

    /// Requires any valid credential.
    pub(crate) fn admit_user<T>(&self, request: &Request<T>, action: &str) -> Result<(), Status> {
        self.authorize(&Caller::of(request), action, Need::Authenticated).map(drop)
    }

    /// Requires an administrator.
    pub(crate) fn admit_admin<T>(&self, request: &Request<T>, action: &str) -> Result<Caller, Status> {
        let caller = Caller::of(request);
        drop(self.authorize(&caller, action, Need::Admin)?);
        Ok(caller)
    }

    /// Like [`Self::admit_admin`], but waits until this replica has caught up: authentication may have been enabled
    /// while it was down.
    pub(crate) async fn admit_admin_when_serving<T: Sync>(
        &self,
        request: &Request<T>,
        action: &str,
        deadline: &Deadline,
    ) -> Result<Caller, Status> {
        self.serving(deadline).await?;
        self.admit_admin(request, action)
    }

    /// Returns the caller of a call that may last longer than its token, such as a wait for a lock. The token must be
    /// valid now. A password change or a revoked permission still ends the call.
    pub(crate) fn long_running_caller<T>(&self, request: &Request<T>) -> Caller {
        let mut caller = Caller::of(request);
        caller.ignores_expiry =
            matches!(self.policy.principal(&self.core.read(), &caller), Ok(Principal::User(_)));
        caller
    }

    /// Authorizes and proposes a client's command.
    pub(crate) fn propose_for(
        &self,
        caller: Caller,
        command: Command,
        deadline: Deadline,
    ) -> BoxFuture<'_, Applied> {
        let is_open = !self.policy.secured && !caller.is_stranger && !self.core.read().auth().is_enabled();
        if is_open && !Need::Command(&command).is_administrative() && overlaps_of_command(&command).is_empty()
        {
            let name = CallerName::of(&caller, None);
            let flow = name.flow_of(&command);
            return self.propose(Some((name, flow)), &command, deadline);
        }
        Box::pin(self.propose_checked(caller, command, deadline))
    }

    async fn propose_checked(&self, caller: Caller, mut command: Command, deadline: Deadline) -> Applied {
        let action = action_of(&command);
        // For a certificate role, only this replica authorizes a lease revocation, so it must know the lease's keys.
        if self.policy.secured && matches!(command, Command::LeaseRevoke { .. }) {
            Box::pin(self.read_index(&deadline)).await?;
        }
        let mut proposer = self.proposer(&caller, &command);
        // This replica may not have applied a permission that was just granted.
        if proposer.as_ref().is_err_and(|denial| denial.status.code() == Code::PermissionDenied)
            && Box::pin(self.read_index(&deadline)).await.is_ok()
        {
            proposer = self.proposer(&caller, &command);
        }
        let (name, mut proposer) = proposer.map_err(|denial| self.deny(&caller, action, denial))?;
        let flow = name.flow_of(&command);
        if let Some(node) = self.policy.confined_node(&caller) {
            let confined = confine(node, &mut command, |id| {
                let keys = self.core.read().lease(id).map(|lease| lease.keys).unwrap_or_default();
                keys.into_iter().map(KeyRange::one).collect()
            });
            let denial = |range| Denial { status: auth_error(AuthRejection::Denied), range: Some(range) };
            confined.map_err(|range| self.deny(&caller, action, denial(range)))?;
        }
        let overlaps = overlaps_of_command(&command);
        if !overlaps.is_empty()
            && let Some(prefix) = Box::pin(self.find_records(overlaps, &deadline)).await?
        {
            // The state machine would deny this user, for whom the flag is of no use.
            return Err(match self.forbidden_range(proposer.as_ref(), &command) {
                range @ Some(_) => {
                    self.deny(&caller, action, Denial { status: auth_error(AuthRejection::Denied), range })
                }
                None => covers_records(prefix),
            });
        }
        let audit = self.audit_target(&command).map(|target| self.audit(&caller, action, target));
        let mut retries = 0;
        let applied = loop {
            let client = Some((name.clone(), flow));
            let proposed = match proposer.clone() {
                Some(who) => self.propose(
                    client,
                    &Command::AsUser { who, command: Box::new(command.clone()) },
                    deadline,
                ),
                None => self.propose(client, &command, deadline),
            };
            let applied = proposed.await;
            if retries == IDENTITY_RETRIES || !applied.as_ref().is_err_and(is_denial) {
                break applied;
            }
            // A denied command had no effect. A certificate stays valid when authentication is enabled or a password
            // changes, but maps to another identity.
            match self.proposer(&caller, &command) {
                Ok((_, current)) if current != proposer => (proposer, retries) = (current, retries + 1),
                _ => break applied,
            }
        };
        match (audit, &applied) {
            (Some(audit), _) => audit.finish(&applied),
            (None, Err(status)) if is_denial(status) => {
                let range = self.forbidden_range(proposer.as_ref(), &command);
                return Err(self.deny(&caller, action, Denial { status: status.clone(), range }));
            }
            (None, _) => {}
        }
        applied
    }

    /// Authorizes a command. Returns its caller's name, and the user to name in its log entry.
    fn proposer(&self, caller: &Caller, command: &Command) -> Result<(CallerName, Option<Identity>), Denial> {
        let core = self.core.read();
        let principal = self.policy.check(&core, caller, Need::Command(command))?;
        Ok((CallerName::of(caller, Some(&principal)), principal.into_proposer(core.auth())))
    }

    /// Finds the range for which the state machine denied a command.
    fn forbidden_range(&self, user: Option<&Identity>, command: &Command) -> Option<KeyRange> {
        let core = self.core.read();
        let rights = core.auth().rights(user).ok()?;
        Need::Command(command).find(&core, true, &|range, access| rights.range(range, access).is_err())
    }

    /// Describes a command that belongs in the audit log: an administrative one, or a write to the REST API's tokens.
    fn audit_target(&self, command: &Command) -> Option<String> {
        let need = Need::Command(command);
        if need.is_administrative() {
            return Some(target_of(command));
        }
        // In other clusters, `/token/` may belong to an application.
        if !self.policy.secured {
            return None;
        }
        let writes_tokens = |range: &KeyRange, access| access != Access::Read && touches_tokens(range);
        need.find(&self.core.read(), false, &writes_tokens).as_ref().map(describe_range)
    }
}
