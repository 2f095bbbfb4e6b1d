//! Keeps a new credential from getting a former user's objects and rights by its name alone.
//!
//! Objects and memberships belong to a name, and outlast its credentials. The check reads in pages, and so is no part of
//! the transaction that stores the credential. It needs no such guarantee: a name without a credential creates nothing.

use crate::keys::{
    DeploymentKey, JarKey, JobKey, LoginRuleKey, PackageKey, RunKey, ScheduleKey, SecretKey, TeamKey,
    TokenKey,
};
use crate::ownership::{Owned as _, OwnedKey};
use crate::reader::{Reader, snapshot_and};
use crate::rejection::{Class, Rejection};
use crate::secrets::original_name;
use crate::teams::find;
use crate::users::{self, FIRST_ADMIN};
use crate::view::View;

/// What the store knows about the credentials of a name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Holder {
    /// It has a valid token, a rule or a person's account.
    Current,
    /// It had one of those, or has or had a certificate. The store does not know whether a certificate is still valid.
    Former,
    /// No credential is recorded. A membership of such a name was granted in advance.
    Unknown,
}

/// Fails with [`Class::Exists`] if a new credential of this name would get what its former holder has left.
pub async fn check<R: Reader>(reader: &R, name: &str, now_ms: u64) -> Result<(), R::Error> {
    let scope = users::scope(name).and_key(&LoginRuleKey { user: name.into() }).and_all::<TokenKey>();
    let view = snapshot_and(reader, scope.ranges(), Vec::new()).await?.0.into();
    let left = match holder(&view, name, now_ms)? {
        Holder::Current => None,
        Holder::Unknown => lasting_object(reader, name).await?,
        Holder::Former => match lasting_object(reader, name).await? {
            None => right_or_history(reader, name).await?,
            object => object,
        },
    };
    let Some(left) = left else { return Ok(()) };
    let text = format!(
        "the name {name} has no valid token, but still {left}, which the new credential would get: choose another name, \
         or pass --inherit if this is the same user"
    );
    Err(Rejection::new(Class::Exists, text).into())
}

fn holder(view: &View, name: &str, now_ms: u64) -> Result<Holder, Rejection> {
    let mut tokens = view.all::<TokenKey>()?;
    tokens.retain(|(_, token)| token.name == name);
    let key = users::key(name);
    let is_current = name == FIRST_ADMIN
        || tokens.iter().any(|(_, token)| !token.is_expired(now_ms))
        || view.created_at(&LoginRuleKey { user: name.into() })?.is_some()
        || view.readable(&key)?.is_some_and(|user| user.person.is_some());
    Ok(if is_current {
        Holder::Current
    } else if !tokens.is_empty() || view.created_at(&key)?.is_some() {
        Holder::Former
    } else {
        Holder::Unknown
    })
}

/// Names an object of the user that stays until it is deleted.
async fn lasting_object<R: Reader>(reader: &R, name: &str) -> Result<Option<String>, R::Error> {
    let found = [
        owned::<SecretKey, R>(reader, name, |key| original_name(&key.name) == key.name).await?,
        owned::<DeploymentKey, R>(reader, name, |_| true).await?,
        owned::<ScheduleKey, R>(reader, name, |_| true).await?,
        owned::<JarKey, R>(reader, name, |_| true).await?,
        owned::<PackageKey, R>(reader, name, |_| true).await?,
    ];
    Ok(found.into_iter().flatten().next())
}

/// Names a right that others have granted the user, or else a run or a job. Those come last, because they are many.
async fn right_or_history<R: Reader>(reader: &R, name: &str) -> Result<Option<String>, R::Error> {
    let mut rights = find(reader, |key: TeamKey, team| {
        team.members.contains_key(name).then(|| format!("has a role in team {}", key.name))
    })
    .await?;
    let shared = find(reader, |key: SecretKey, secret| {
        let is_shared = secret.allowed.contains(name) && original_name(&key.name) == key.name;
        is_shared.then(|| format!("has the right to use secret {}", key.name))
    });
    rights.extend(shared.await?);
    if let Some(right) = rights.into_iter().next() {
        return Ok(Some(right));
    }
    match owned::<RunKey, R>(reader, name, |_| true).await? {
        None => owned::<JobKey, R>(reader, name, |_| true).await,
        run => Ok(run),
    }
}

async fn owned<K: OwnedKey, R: Reader>(
    reader: &R,
    name: &str,
    counts: fn(&K) -> bool,
) -> Result<Option<String>, R::Error> {
    let select = |key: K, record: &K::Value| {
        (record.owned_by() == Some(name) && counts(&key)).then(|| format!("owns {}", key.describe()))
    };
    Ok(find(reader, select).await?.into_iter().next())
}
