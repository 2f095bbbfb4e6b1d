//! Stores secrets, and decides who may use them. The caller encrypts and decrypts.
//!
//! 1. A dispatcher encrypts a value under its key file, and stores it as `/run-secret/<name>`. Nodes cannot read that.
//! 2. A run holds only names. Its admission checks them, and stores them with the submitter in a [`SecretGrant`].
//! 3. Each placement checks the grant again, and stores the current values as [`SealedSecrets`], encrypted for a key
//!    that exists only in the memory of the chosen node.
//! 4. The transaction that takes the job off its node deletes those, and the one that ends the job deletes the grant.
//!
//! An exception may quote any value, so nodes and dispatchers hide all that a job has received.

mod origin;
mod retired;

use std::collections::{BTreeMap, BTreeSet};

use kv_client::{Stored, TypedKey as _};
use kv_types::Revision;

pub use self::origin::{origin, origin_scope};
pub use self::retired::{original_name, sweep, unused_values};
pub(crate) use self::retired::{retire, retired_key};
use crate::keys::{NodeKey, SealedSecretsKey, SecretGrantKey, SecretKey};
use crate::launch::LaunchSettings;
use crate::names::JobId;
use crate::ownership::{Actor, Owned as _, describe_owner};
use crate::plan::{Plan, TxnBuilder};
use crate::record::{
    Encrypted, Engine, Job, RunOptions, SECRET_REFERENCE, SealedSecrets, Secret, SecretGrant, StatedRequest,
    secret_reference,
};
use crate::rejection::Rejection;
use crate::tokens::check_owner_name;
use crate::view::{Scope, View};

/// The maximum size of one value.
pub const MAX_VALUE_BYTES: usize = 64 << 10;
/// The maximum size of the values of one job, which one transaction writes.
const MAX_JOB_BYTES: usize = 256 << 10;
/// The maximum size of all records of secrets, which every dispatcher holds in memory.
const MAX_TOTAL_BYTES: usize = 16 << 20;
/// The most references in one run, and the most users that one secret allows.
const MAX_LISTED: usize = 32;
const MAX_NAME_BYTES: usize = 128;
/// Flink's keys whose values become part of the paths and names that records show to every viewer.
const SHOWN_KEYS: [&str; 8] = [
    "execution.checkpointing.dir",
    "execution.checkpointing.savepoint-dir",
    "execution.savepoint.path",
    "execution.state-recovery.path",
    "parallelism.default",
    "pipeline.name",
    "state.checkpoints.dir",
    "state.savepoints.dir",
];

/// The cryptography that placement needs. An error is a message that quotes no value.
pub trait Cipher {
    /// Returns the value of the secret with this name.
    fn decrypt(&self, name: &str, value: &Encrypted) -> Result<Vec<u8>, String>;
    /// Encrypts a value for the holder of `public_key`, bound to `context`.
    fn seal(&self, public_key: &str, context: &str, value: &[u8]) -> Result<String, String>;
}

/// Returns the context to which a sealed value is bound.
pub fn sealing_context(job: &JobId, name: &str) -> String {
    format!("{job}/{name}")
}

/// Selects the secrets with these names.
pub fn scope<'a>(names: impl IntoIterator<Item = &'a String>) -> Scope {
    names.into_iter().fold(Scope::default(), |scope, name| scope.and_key(&SecretKey::new(name)))
}

fn is_plain(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    name.len() <= MAX_NAME_BYTES && name.bytes().all(is_allowed) && !matches!(name, "" | "." | "..")
}

/// Validates a secret's name. The error does not quote it, because it may be a value in the wrong place.
pub fn check_name(name: &str) -> Result<(), Rejection> {
    if is_plain(name) {
        return Ok(());
    }
    Err(Rejection::bad_request(format!(
        "the name of a secret has 1 to {MAX_NAME_BYTES} ASCII letters, digits and the characters . _ -"
    )))
}

/// Validates the references of a run, and returns the names that they refer to.
pub fn check_references(
    options: &RunOptions,
    configuration: &BTreeMap<String, String>,
    engine: Engine,
) -> Result<BTreeSet<String>, Rejection> {
    let bad = |field: &str, reason: &str| Rejection::bad_request(format!("{field}: {reason}"));
    let referring: Vec<_> =
        configuration.iter().filter(|(_, value)| value.contains(SECRET_REFERENCE)).collect();
    if options.secret_env.len() + options.secret_files.len() + referring.len() > MAX_LISTED {
        return Err(Rejection::bad_request(format!("a run can refer to secrets at most {MAX_LISTED} times")));
    }
    for (key, value) in referring {
        let name =
            secret_reference(value).ok_or_else(|| bad(key, "${secret:NAME} must be the whole value"))?;
        check_name(name).map_err(|rejection| bad(key, &rejection.text))?;
        if SHOWN_KEYS.contains(&key.as_str()) {
            return Err(bad(key, "every viewer sees this setting, so it cannot refer to a secret"));
        }
        let is_flinks = !engine.is_process() && !LaunchSettings::is_key(key);
        if !is_flinks && LaunchSettings::variable_of(key, engine).is_none() {
            return Err(bad(
                key,
                "only Flink's own settings can refer to a secret: use secretEnv or secretFiles",
            ));
        }
    }
    for (variable, name) in &options.secret_env {
        LaunchSettings::check_variable(variable, engine).map_err(|reason| bad("secretEnv", &reason))?;
        check_name(name).map_err(|rejection| bad("secretEnv", &rejection.text))?;
        if configuration.keys().any(|key| LaunchSettings::variable_of(key, engine) == Some(variable)) {
            return Err(bad("secretEnv", &format!("the configuration also sets the variable {variable}")));
        }
    }
    for (file, name) in &options.secret_files {
        if !is_plain(file) {
            let rule =
                "a file name has only ASCII letters, digits and the characters . _ -, and no directory";
            return Err(bad("secretFiles", rule));
        }
        check_name(name).map_err(|rejection| bad("secretFiles", &rejection.text))?;
    }
    Ok(options.secret_names(configuration))
}

/// Rejects a reference in a field that would pass it on as text.
pub fn check_no_reference(stated: &StatedRequest) -> Result<(), Rejection> {
    let keys =
        stated.flink_configuration.iter().flat_map(BTreeMap::keys).map(|key| ("flinkConfiguration", key));
    let arguments = stated.program_args.iter().flatten().map(|argument| ("programArgs", argument));
    let mut texts =
        keys.chain(arguments).chain(stated.savepoint_path.iter().map(|path| ("savepointPath", path)));
    match texts.find(|(_, text)| text.contains(SECRET_REFERENCE)) {
        Some((field, _)) => Err(Rejection::bad_request(format!(
            "{field}: a reference to a secret is not resolved here, where every viewer would see its value: use \
             secretEnv or secretFiles"
        ))),
        None => Ok(()),
    }
}

/// Returns the user or the team whose rights limit what the actor may use. An admin who works for a team has its rights,
/// because its members can change and read the job.
pub(crate) fn restriction(actor: &Actor) -> Option<&str> {
    actor.owner().filter(|_| actor.is_restricted() || actor.team().is_some())
}

pub(crate) fn check_use(name: &str, secret: &Secret, user: Option<&str>) -> Result<(), String> {
    match user.filter(|user| secret.owned_by() != Some(user) && !secret.allowed.contains(*user)) {
        Some(user) => Err(format!(
            "{} may not use secret {name}: its owner can put it with --allow {user}",
            describe_owner(user)
        )),
        None => Ok(()),
    }
}

/// Fails with [`crate::Class::WrongState`] if the actor may not use one of the secrets. A missing one passes, because
/// each placement checks again. Scope: [`scope`].
pub fn authorize(view: &View, names: &BTreeSet<String>, actor: &Actor) -> Result<(), Rejection> {
    for name in names {
        if let Some(secret) = view.readable(&SecretKey::new(name))? {
            check_use(name, &secret, restriction(actor)).map_err(Rejection::wrong_state)?;
        }
    }
    Ok(())
}

/// Adds the grant of a new job to its admission, if it refers to secrets.
pub(crate) fn grant(
    txn: TxnBuilder,
    job: &JobId,
    names: BTreeSet<String>,
    owner: Option<&str>,
) -> TxnBuilder {
    let grant = SecretGrant { names, restricted_to: owner.map(Into::into), extra: Default::default() };
    txn.when(!grant.names.is_empty(), |txn| txn.put(&SecretGrantKey::new(job), &grant))
}

/// True if the job's next owner needs its secrets.
pub(crate) fn are_needed(job: &Job) -> bool {
    !job.is_on_flink() && !job.secret_names().is_empty()
}

fn grant_of(view: &View, id: &JobId, job: &Job) -> Option<Stored<SecretGrant>> {
    let holder = job.task_manager().map_or_else(|| id.clone(), |it| it.application.clone());
    view.readable(&SecretGrantKey { job: holder }).ok().flatten()
}

/// Returns the current values of a job's secrets, or the reason for which it waits. Scope: its grant and the secrets.
pub(crate) fn resolve(
    view: &View,
    id: &JobId,
    job: &Job,
    cipher: &dyn Cipher,
) -> Result<BTreeMap<String, Vec<u8>>, String> {
    let grant =
        grant_of(view, id, job).ok_or("the run has no readable grant for its secrets: submit it again")?;
    let mut values = BTreeMap::new();
    for name in &grant.names {
        let secret = view
            .get(&SecretKey::new(name))
            .map_err(|_| format!("secret {name} is unreadable: put it again"))?;
        let secret =
            secret.ok_or_else(|| format!("secret {name} does not exist: run metactl secret put {name}"))?;
        check_use(name, &secret, grant.restricted_to.as_deref())?;
        let value = cipher.decrypt(name, &secret.value.value);
        values.insert(
            name.clone(),
            value.map_err(|reason| format!("secret {name} cannot be decrypted: {reason}"))?,
        );
    }
    if values.values().map(Vec::len).sum::<usize>() > MAX_JOB_BYTES {
        return Err(format!(
            "the job's secrets exceed the limit of {MAX_JOB_BYTES} bytes: put smaller values"
        ));
    }
    Ok(values)
}

/// Returns the current and earlier values of a job's secrets, by the names of their records. Of a job that
/// has ended, only the current ones are known, so it fails if one has changed since the job was `created_at`.
/// Scope: the grant, and all secrets.
pub fn hidden_values(
    view: &View,
    id: &JobId,
    job: &Job,
    created_at: Revision,
    cipher: &dyn Cipher,
) -> Result<BTreeMap<String, Vec<u8>>, String> {
    let (grant, mut values) = (grant_of(view, id, job), BTreeMap::new());
    let user = grant.as_ref().and_then(|grant| grant.restricted_to.as_deref());
    for name in &BTreeSet::from_iter(job.secret_references().into_iter().map(|(_, name)| name)) {
        let key = SecretKey { name: name.into() };
        let current = view.readable(&key).ok().flatten();
        let current = current.filter(|secret| check_use(name, secret, user).is_ok());
        if grant.is_none() && current.as_ref().is_none_or(|secret| secret.mod_revision > created_at) {
            return Err(format!("secret {name} has changed, so its earlier value cannot be hidden"));
        }
        let earlier = grant.iter().flat_map(|grant| retired::of_grant(view, grant, name));
        for (key, secret) in earlier.chain(current.map(|secret| (key, secret.value))) {
            let value = cipher.decrypt(&key.name, &secret.value);
            values.insert(
                key.name,
                value.map_err(|reason| format!("secret {name} cannot be decrypted: {reason}"))?,
            );
        }
    }
    Ok(values)
}

/// Returns the keys and values for a job's mask: each of its references, once with each of that secret's `values`.
/// `decode` converts a value to the text that the job gets as a variable or a setting.
pub fn masked_values(
    job: &Job,
    values: &BTreeMap<String, Vec<u8>>,
    decode: impl Fn(&[u8]) -> Option<String>,
) -> Vec<(String, Vec<u8>)> {
    let mut masked = Vec::new();
    for (key, name) in job.secret_references() {
        for (_, value) in values.iter().filter(|(record, _)| original_name(record) == name) {
            // A file has the exact bytes.
            let text = decode(value).map(String::into_bytes).filter(|text| text != value);
            masked.extend(text.into_iter().chain([value.clone()]).map(|value| (key.clone(), value)));
        }
    }
    masked
}

/// Returns the write that gives a job's secrets to `node`, for the transaction that places the job there.
pub(crate) fn seal(
    view: &View,
    id: &JobId,
    job: &Job,
    node: &str,
    cipher: &dyn Cipher,
) -> Result<TxnBuilder, Rejection> {
    let registration = view.get(&NodeKey { node: node.into() })?;
    let recipient =
        registration.as_ref().and_then(|found| Some((found.sealing_key.as_deref()?, found.lease)));
    let (key, lease) =
        recipient.ok_or_else(|| Rejection::not_yet(format!("node {node} has no key for secrets")))?;
    let needed = if are_needed(job) {
        resolve(view, id, job, cipher).map_err(Rejection::not_yet)?
    } else {
        BTreeMap::new()
    };
    // The node only hides the other values, so they get the bytes that are left.
    let mut bytes: usize = needed.values().map(Vec::len).sum();
    let mut hidden = match hidden_values(view, id, job, 0, cipher) {
        // Without a record the node withholds Flink's texts. With an empty one it would show the secrets in them.
        Err(reason) if !are_needed(job) => return Err(Rejection::not_yet(reason)),
        values => values.unwrap_or_default(),
    };
    hidden.retain(|name, value| {
        bytes += if needed.contains_key(name) { 0 } else { value.len() };
        bytes <= MAX_JOB_BYTES
    });
    let mut values = BTreeMap::new();
    for (name, value) in
        hidden.into_iter().filter(|(name, _)| !needed.contains_key(name)).chain(needed.clone())
    {
        let sealed = cipher.seal(key, &sealing_context(id, &name), &value).map_err(Rejection::not_yet)?;
        values.insert(name, sealed);
    }
    let record = SealedSecrets { values, extra: Default::default() };
    Ok(TxnBuilder::new().put_leased(&SealedSecretsKey::new(id), &record, lease))
}

/// A request to create or replace a secret.
#[derive(Debug, Clone)]
pub struct PutSecret {
    /// The secret's name.
    pub name: String,
    /// The new value.
    pub value: Encrypted,
    /// The users and the teams who may use it besides its owner. `None` keeps the list.
    pub allowed: Option<BTreeSet<String>>,
    /// Who puts it.
    pub actor: Actor,
    /// The wall-clock time, for display only.
    pub now_ms: u64,
}

impl PutSecret {
    /// Fails if the secrets would exceed their total size. `view` may be stale. Scope: all secrets.
    pub fn check_capacity(&self, view: &View) -> Result<(), Rejection> {
        let own = SecretKey::new(&self.name).encode();
        let others = view.snapshot().scan(SecretKey::PREFIX.as_bytes()).filter(|kv| kv.key != own);
        let bytes: usize = others.map(|kv| kv.key.len() + kv.value.len()).sum();
        if bytes + self.value.ciphertext.len() <= MAX_TOTAL_BYTES {
            return Ok(());
        }
        Err(Rejection::wrong_state(format!(
            "the secrets would exceed {MAX_TOTAL_BYTES} bytes together: delete some"
        )))
    }
}

/// Stores a secret. An existing one keeps its creator, and only they or an admin may replace it. Scope: [`scope`].
pub fn put(view: &View, request: &PutSecret) -> Result<Plan<()>, Rejection> {
    check_name(&request.name)?;
    request.allowed.iter().flatten().try_for_each(|user| check_owner_name(user))?;
    // A transfer or an upgrade may have made the list longer, and its owner must be able to shorten it.
    let listed = view.readable(&SecretKey::new(&request.name))?.map_or(0, |secret| secret.allowed.len());
    if request.allowed.iter().flatten().count() > MAX_LISTED.max(listed) {
        return Err(Rejection::bad_request(format!(
            "a secret can allow at most {MAX_LISTED} users and teams"
        )));
    }
    let key = SecretKey::new(&request.name);
    request.actor.check(view, &key)?;
    let stored = if view.is_damaged(&key)? { None } else { view.get(&key)?.map(|stored| stored.value) };
    // Every ciphertext is unique, so this is the request's own effect.
    if stored.as_ref().is_some_and(|stored| stored.value == request.value) {
        return Ok(Plan::already(()));
    }
    let (allowed, ownership, extra) = match stored {
        Some(stored) => (stored.allowed, stored.ownership, stored.extra),
        None => (BTreeSet::new(), request.actor.stamp(), Default::default()),
    };
    let allowed = request.allowed.clone().unwrap_or(allowed);
    let record =
        Secret { value: request.value.clone(), allowed, updated_at_ms: request.now_ms, ownership, extra };
    Ok(retired::retire(TxnBuilder::new().if_unchanged_since(view, &key).put(&key, &record), view, &key)?
        .returning(()))
}

/// Replaces the ciphertext `old` with `new`, which has the same value. A secret that has changed since stays as it is.
/// Scope: [`scope`].
pub fn reencrypt(
    view: &View,
    key: &SecretKey,
    old: &Encrypted,
    new: &Encrypted,
) -> Result<Plan<()>, Rejection> {
    let Some(stored) = view.get(key)?.filter(|stored| stored.value.value == *old) else {
        return Ok(Plan::already(()));
    };
    let record = Secret { value: new.clone(), ..stored.value.clone() };
    Ok(TxnBuilder::new().if_unchanged(key, &stored).put(key, &record).returning(()))
}

/// Deletes a secret, if it exists. Running attempts keep their values. Scope: [`scope`].
pub fn delete(view: &View, key: &SecretKey, actor: &Actor) -> Result<Plan<()>, Rejection> {
    actor.check(view, key)?;
    let exists = view.created_at(key)?.is_some();
    let txn = TxnBuilder::new().when(exists, |txn| txn.if_unchanged_since(view, key).delete(key));
    Ok(retired::retire(txn, view, key)?.returning(()))
}
