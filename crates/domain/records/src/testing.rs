//! Gives tests on the store in memory the permissions that dispatchers and nodes have in a secured cluster, claims
//! jobs for simulated nodes, and has an example of each option of a run.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use kv_client::inspect::Inspect;
use kv_client::{
    Kv, KvError, LeaseGranted, MemKv, Revisioned, Snapshot, Stored, Usage, WatchRequest, Watcher,
};
use kv_types::{
    Access, Command, DeleteRangeReply, DeleteRangeRequest, KeyRange, LeaseId, Op, PutReply, PutRequest,
    RangeReply, RangeRequest, Revision, Txn, TxnReply,
};
use reserved_keys::node_identity::{confine, is_foreign};
use reserved_keys::profile::{DISPATCHER, NODE, Profile};
use serde_json::{Value, json};

use crate::jobs;
use crate::keys::JobOwnerKey;
use crate::names::JobId;
use crate::plan::Plan;
use crate::record::{Job, NodeRef, OptionDefinition, Resources, RunOptions};
use crate::rejection::Rejection;
use crate::view::View;

const PERMISSION_DENIED: i32 = 7;

/// Returns a valid value of the option, and the options that state only that value.
pub fn option_example(option: &OptionDefinition) -> (Value, RunOptions) {
    let examples = json!([{ "a": "b" }, ["a:1"], 2, true, "1GiB", "1m", "session", "1.20"]);
    let try_example = |value: &Value| {
        let options: RunOptions = serde_json::from_value(json!({ &option.name: value })).ok()?;
        Some((value.clone(), options.validated().ok()?))
    };
    let found = examples.as_array().into_iter().flatten().find_map(try_example);
    found.unwrap_or_else(|| panic!("no example is valid for {}: add one", option.name))
}

/// The holder of a certificate.
#[derive(Debug, Clone, Default)]
pub enum Caller {
    /// Any dispatcher.
    #[default]
    Dispatcher,
    /// The node with this name, under `security.node-identity`.
    Node(String),
}

impl Caller {
    fn profile(&self) -> &'static Profile {
        match self {
            Self::Dispatcher => &DISPATCHER,
            Self::Node(_) => &NODE,
        }
    }

    /// Returns the records that it may read. A planner that reads another one fails.
    pub fn view(&self, store: &MemKv) -> View {
        let (all, profile) = (store.snapshot(), self.profile());
        let readable = all.iter().filter(|kv| profile.can_read(&kv.key)).cloned();
        Snapshot::new(all.revision(), profile.readable().map(KeyRange::prefix).collect(), readable).into()
    }

    /// Returns a transaction as a replica would propose it, or the first range that the caller may not access.
    pub fn authorize_txn(&self, store: &MemKv, txn: Txn) -> Result<Txn, KeyRange> {
        match self.authorize(store, Command::Txn(txn))? {
            Command::Txn(txn) => Ok(txn),
            other => unreachable!("a transaction has become {other:?}"),
        }
    }

    fn authorize(&self, store: &MemKv, mut command: Command) -> Result<Command, KeyRange> {
        match &command {
            Command::Put(put) => self.check_op(store, &Op::Put(put.clone()))?,
            Command::DeleteRange(delete) => self.check(&delete.range, Access::Write)?,
            Command::Txn(txn) => self.check_txn(store, txn)?,
            Command::LeaseRevoke { id } => self.check_lease(store, *id)?,
            // Every other command needs an administrator.
            _ => return Err(KeyRange::prefix("")),
        }
        if let Self::Node(node) = self {
            confine(node, &mut command, |lease| keys_of(store, lease))?;
        }
        Ok(command)
    }

    fn check_txn(&self, store: &MemKv, txn: &Txn) -> Result<(), KeyRange> {
        txn.compare.iter().try_for_each(|compare| self.check(&compare.range, Access::Read))?;
        txn.ops().try_for_each(|op| self.check_op(store, op))
    }

    fn check_op(&self, store: &MemKv, op: &Op) -> Result<(), KeyRange> {
        match op {
            Op::Range(read) => self.check(&read.range, Access::Read),
            Op::Put(put) => {
                // A node may attach a key only to a lease that it may revoke.
                if matches!(self, Self::Node(_)) && put.lease != 0 {
                    self.check_lease(store, put.lease)?;
                }
                self.check(&KeyRange::one(put.key.clone()), Access::Write)
            }
            Op::DeleteRange(delete) => self.check(&delete.range, Access::Write),
            Op::Txn(inner) => self.check_txn(store, inner),
        }
    }

    fn check_lease(&self, store: &MemKv, lease: LeaseId) -> Result<(), KeyRange> {
        keys_of(store, lease).iter().try_for_each(|key| self.check(key, Access::Write))
    }

    fn check(&self, range: &KeyRange, access: Access) -> Result<(), KeyRange> {
        let is_of_other_node = matches!(self, Self::Node(node) if is_foreign(node, range, access));
        if self.profile().allows(range, access) && !is_of_other_node { Ok(()) } else { Err(range.clone()) }
    }
}

fn keys_of(store: &MemKv, lease: LeaseId) -> Vec<KeyRange> {
    store.snapshot().iter().filter(|kv| kv.lease == lease).map(|kv| KeyRange::one(kv.key.clone())).collect()
}

type Denials = Arc<Mutex<Vec<String>>>;

/// Hands out clients with the permissions of a role. It panics when it is dropped if one of them was denied a request.
pub struct Roles {
    store: MemKv,
    denials: Denials,
}

impl Roles {
    /// Guards the clients of `store`.
    pub fn new(store: MemKv) -> Self {
        Self { store, denials: Denials::default() }
    }

    /// Restricts `client`, which is the store or a wrapper that injects faults.
    pub fn restrict(&self, caller: Caller, client: Arc<dyn Kv>) -> Arc<dyn Kv> {
        Arc::new(Restricted { caller, client, store: self.store.clone(), denials: self.denials.clone() })
    }
}

impl Drop for Roles {
    fn drop(&mut self) {
        let denials = self.denials.lock().unwrap_or_else(PoisonError::into_inner);
        assert!(denials.is_empty() || std::thread::panicking(), "a secured store would deny {denials:#?}");
    }
}

struct Restricted {
    caller: Caller,
    client: Arc<dyn Kv>,
    store: MemKv,
    denials: Denials,
}

impl Restricted {
    fn deny(&self, range: &KeyRange) -> KvError {
        let denial = format!("{:?} access to {}", self.caller, range.key.escape_ascii());
        self.denials.lock().unwrap_or_else(PoisonError::into_inner).push(denial);
        KvError::Rejected { code: PERMISSION_DENIED, message: "etcdserver: permission denied".into() }
    }

    fn authorize(&self, command: Command) -> Result<(), KvError> {
        self.caller.authorize(&self.store, command).map(drop).map_err(|range| self.deny(&range))
    }
}

#[async_trait]
impl Kv for Restricted {
    async fn range(&self, request: RangeRequest) -> Result<Revisioned<RangeReply>, KvError> {
        self.caller.check(&request.range, Access::Read).map_err(|range| self.deny(&range))?;
        self.client.range(request).await
    }

    async fn put(&self, request: PutRequest) -> Result<Revisioned<PutReply>, KvError> {
        self.authorize(Command::Put(request.clone()))?;
        self.client.put(request).await
    }

    async fn delete_range(
        &self,
        request: DeleteRangeRequest,
    ) -> Result<Revisioned<DeleteRangeReply>, KvError> {
        self.authorize(Command::DeleteRange(request.clone()))?;
        self.client.delete_range(request).await
    }

    async fn txn(&self, txn: Txn) -> Result<Revisioned<TxnReply>, KvError> {
        let txn = self.caller.authorize_txn(&self.store, txn).map_err(|range| self.deny(&range))?;
        self.client.txn(txn).await
    }

    async fn compact(&self, revision: Revision) -> Result<(), KvError> {
        self.authorize(Command::Compact(revision))?;
        self.client.compact(revision).await
    }

    async fn lease_grant(&self, id: LeaseId, ttl: Duration) -> Result<LeaseGranted, KvError> {
        self.client.lease_grant(id, ttl).await
    }

    async fn lease_keep_alive(&self, id: LeaseId) -> Result<Option<Duration>, KvError> {
        self.client.lease_keep_alive(id).await
    }

    async fn lease_revoke(&self, id: LeaseId) -> Result<(), KvError> {
        self.authorize(Command::LeaseRevoke { id })?;
        self.client.lease_revoke(id).await
    }

    async fn lease_time_to_live(&self, id: LeaseId) -> Result<Option<Duration>, KvError> {
        self.client.lease_time_to_live(id).await
    }

    async fn watch(&self, request: WatchRequest) -> Result<Watcher, KvError> {
        if !self.caller.profile().allows_filtered_watch(&request.range) {
            return Err(self.deny(&request.range));
        }
        self.client.watch(request).await
    }

    async fn usage(&self) -> Result<Option<Revisioned<Usage>>, KvError> {
        self.client.usage().await
    }

    fn inspect(&self) -> Option<&dyn Inspect> {
        self.client.inspect()
    }

    fn endpoints(&self) -> Vec<String> {
        self.client.endpoints()
    }

    fn apart(&self) -> Option<Arc<dyn Kv>> {
        let (caller, store, denials) = (self.caller.clone(), self.store.clone(), self.denials.clone());
        Some(Arc::new(Self { caller, client: self.client.apart()?, store, denials }))
    }
}

/// Returns the jobs that are placed on `me` and have no owner, oldest first. Scope: [`crate::Scope::jobs`].
pub fn claimable(view: &View, me: &NodeRef) -> Result<Vec<(JobId, Stored<Job>)>, Rejection> {
    let mut found = jobs::ownerless(view)?;
    found.retain(|(_, job)| jobs::is_claimable(job, me));
    Ok(found)
}

/// Returns what a node's jobs take, including those of an earlier incarnation. Scope: the owner keys.
pub fn taken(view: &View, me: &NodeRef) -> Result<Resources, Rejection> {
    let owners = view.all::<JobOwnerKey>()?.into_iter().map(|(_, owner)| owner);
    let own = owners.filter(|owner| owner.node == me.node);
    Ok(own.fold(Resources::default(), |sum, owner| sum.plus(owner.demand())))
}

/// Plans [`jobs::claim`] for a simulated node, which keeps no count of its jobs. Scope: [`crate::Scope::jobs`].
pub fn claim(view: &View, job: &JobId, me: &NodeRef, lease: LeaseId) -> Result<Plan<Revision>, Rejection> {
    jobs::claim(view, job, me, lease, taken(view, me)?)
}
