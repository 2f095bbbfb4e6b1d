//! Keeps the replaced and deleted values of a secret for as long as a job may have them, so that they are still hidden.
//!
//! Such a value is a secret of its own, named `retired:NAME:REVISION`. Users can neither choose nor list that name, and a
//! rotation of the key covers it.

use std::collections::BTreeSet;

use kv_client::{Stored, TypedKey as _};

use super::check_use;
use crate::keys::{SecretGrantKey, SecretKey};
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Secret, SecretGrant};
use crate::rejection::Rejection;
use crate::view::View;

const PREFIX: &str = "retired:";
/// A job keeps its first value, which Flink has stored with its plan, and this many of the latest.
const MAX_LATEST: usize = 16;
/// The most values that one transaction deletes.
const MAX_SWEPT: usize = 32;

/// Returns the secret that a retired value is from, and any other name as it is. A ciphertext is bound to that name.
pub fn original_name(name: &str) -> &str {
    name.strip_prefix(PREFIX).and_then(|rest| rest.rsplit_once(':')).map_or(name, |(original, _)| original)
}

/// Adds to the transaction that replaces or deletes a secret.
pub(crate) fn retire(txn: TxnBuilder, view: &View, key: &SecretKey) -> Result<TxnBuilder, Rejection> {
    let Some(old) = view.readable(key)? else { return Ok(txn) };
    Ok(txn.put(&retired_key(&key.name, old.mod_revision), &old.value))
}

/// The digits make the order of the keys that of the revisions.
pub(crate) fn retired_key(name: &str, revision: kv_types::Revision) -> SecretKey {
    SecretKey { name: format!("{PREFIX}{name}:{revision:019}") }
}

/// Returns the earlier values of a secret that a job with this grant may have received, oldest first.
pub(super) fn of_grant(view: &View, grant: &Stored<SecretGrant>, name: &str) -> Vec<(SecretKey, Secret)> {
    let prefix = SecretKey { name: format!("{PREFIX}{name}:") }.encode();
    let all = view.under::<SecretKey>(&prefix).unwrap_or_default();
    let was_usable = |secret: &Stored<Secret>| {
        secret.create_revision > grant.create_revision
            && check_use(name, secret, grant.restricted_to.as_deref()).is_ok()
    };
    let mut values: Vec<_> = all.into_iter().filter(|(_, secret)| was_usable(secret)).collect();
    if values.len() > MAX_LATEST + 1 {
        values.drain(1..values.len() - MAX_LATEST);
    }
    values.into_iter().map(|(key, secret)| (key, secret.value)).collect()
}

/// Returns some of the retired values that no job can have. Scope: all secrets and grants.
pub fn unused_values(view: &View) -> Result<Vec<SecretKey>, Rejection> {
    let prefix = SecretKey { name: PREFIX.into() }.encode();
    let retired = view.under::<SecretKey>(&prefix)?;
    if retired.is_empty() {
        return Ok(Vec::new());
    }
    let mut kept = BTreeSet::new();
    for (_, grant) in view.all::<SecretGrantKey>()? {
        kept.extend(
            grant.names.iter().flat_map(|name| of_grant(view, &grant, name)).map(|(key, _)| key.name),
        );
    }
    Ok(retired
        .into_iter()
        .map(|(key, _)| key)
        .filter(|key| !kept.contains(&key.name))
        .take(MAX_SWEPT)
        .collect())
}

/// Deletes the [`unused_values`].
pub fn sweep(unused: &[SecretKey]) -> Plan<()> {
    unused.iter().fold(TxnBuilder::new(), TxnBuilder::delete).returning(())
}
