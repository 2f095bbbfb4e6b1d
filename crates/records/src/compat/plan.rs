//! Adapts the released names of [`crate::plan`].

use meta_client::{Kv, KvError, Stored, TypedKey};
use meta_types::Revision;

use crate::keys::QuotaKey;
use crate::quotas::Fences;
use crate::{Committed, Failure, Plan, Rejection, Scope, TxnBuilder, View};

#[deprecated(note = "renamed to `TxnBuilder`")]
pub use crate::TxnBuilder as Steps;

impl TxnBuilder {
    #[deprecated(note = "renamed to `if_absent`")]
    pub fn absent<K: TypedKey>(self, key: &K) -> Self {
        self.if_absent(key)
    }

    #[deprecated(note = "renamed to `if_unchanged`")]
    pub fn unchanged<K: TypedKey>(self, key: &K, read: &Stored<K::Value>) -> Self {
        self.if_unchanged(key, read)
    }

    #[deprecated(note = "renamed to `if_unchanged`")]
    pub fn as_read<K: TypedKey>(self, key: &K, read: Option<&Stored<K::Value>>) -> Self {
        self.if_unchanged(key, read)
    }

    #[deprecated(note = "renamed to `if_unchanged_since`")]
    pub fn as_in<K: TypedKey>(self, view: &View, key: &K) -> Self {
        self.if_unchanged_since(view, key)
    }

    #[deprecated(note = "renamed to `if_created_at`")]
    pub fn stands<K: TypedKey>(self, key: &K, revision: Revision) -> Self {
        self.if_created_at(key, revision)
    }

    #[deprecated(note = "renamed to `if_not_created_at`")]
    pub fn gone<K: TypedKey>(self, key: &K, revision: Revision) -> Self {
        self.if_not_created_at(key, revision)
    }

    #[deprecated(note = "renamed to `if_prefix_empty`")]
    pub fn empty(self, prefix: &str) -> Self {
        self.if_prefix_empty(prefix)
    }

    #[deprecated(note = "renamed to `if_prefix_empty_except`")]
    pub fn empty_except(self, prefix: &str, except: &str) -> Self {
        self.if_prefix_empty_except(prefix, except)
    }

    #[deprecated(note = "renamed to `returning`")]
    pub fn answer<T: Send + 'static>(self, result: T) -> Plan<T> {
        self.returning(result)
    }

    #[deprecated(note = "renamed to `returning_with_revision`")]
    pub fn answer_at<T>(self, result: impl FnOnce(Revision) -> T + Send + 'static) -> Plan<T> {
        self.returning_with_revision(result)
    }
}

impl<T> Plan<T> {
    #[deprecated(note = "renamed to `into_result`")]
    pub fn answer(self, revision: Revision) -> T {
        self.into_result(revision)
    }
}

impl Fences {
    #[deprecated(note = "renamed to `txn`")]
    pub fn steps(&self, view: &View, key: &QuotaKey) -> TxnBuilder {
        self.txn(view, key)
    }
}

#[deprecated(note = "use `Committed`")]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Executed<T> {
    pub answer: T,
    pub revision: Revision,
    pub wrote: bool,
}

pub use self::Executed as Carried;

fn executed<T>(Committed { result, revision, wrote }: Committed<T>) -> Executed<T> {
    Executed { answer: result, revision, wrote }
}

#[deprecated(note = "use `commit`")]
pub async fn carry_out<T: Send>(
    kv: &dyn Kv,
    scope: &Scope,
    planner: impl Fn(&View) -> Result<Plan<T>, Rejection> + Send + Sync,
) -> Result<Executed<T>, Failure> {
    crate::commit(kv, scope, planner).await.map(executed)
}

#[deprecated(note = "use `commit_from_guess`")]
pub async fn carry_out_from<T: Send>(
    kv: &dyn Kv,
    guess: Option<&View>,
    scope: &Scope,
    planner: impl Fn(&View) -> Result<Plan<T>, Rejection> + Send + Sync,
) -> Result<(Executed<T>, View), Failure> {
    let (committed, after) = crate::commit_from_guess(kv, guess, scope, planner).await?;
    Ok((executed(committed), after))
}

#[deprecated(note = "use `try_commit_on_guess`")]
pub async fn commit_guess<T: Send>(
    kv: &dyn Kv,
    guess: &View,
    planner: impl FnOnce(&View) -> Result<Plan<T>, Rejection> + Send,
) -> Result<Option<(Executed<T>, View)>, KvError> {
    let outcome = crate::try_commit_on_guess(kv, guess, planner).await?;
    Ok(outcome.map(|(committed, after)| (executed(committed), after)))
}
