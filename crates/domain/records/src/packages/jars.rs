//! Manages Flink's JAR ids. Each JAR uploaded through `/jars/upload` is stored as a package, which its id refers to.

use kv_client::Stored;

use super::held::unless_held;
use super::resolve::guard_ready;
use super::start_removal;
use crate::keys::{JarKey, PackageKey};
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Jar, PackageRef, PackageState};
use crate::rejection::Rejection;
use crate::view::View;

/// An uploaded JAR whose package is READY.
#[derive(Debug, Clone)]
pub struct AddJar {
    /// The JAR id: `<uuid>_<file name>`.
    pub id: String,
    /// The record to store.
    pub jar: Jar,
}

/// Stores the JAR id. Scope: the keys of the JAR and of its package.
pub fn add_jar(view: &View, request: &AddJar) -> Result<Plan<()>, Rejection> {
    let key = JarKey { jar: request.id.clone() };
    if let Some(found) = view.get(&key)? {
        if found.op == request.jar.op {
            return Ok(Plan::already(()));
        }
        return Err(Rejection::bad_request(format!("JAR id {} is already in use", request.id)));
    }
    let package = PackageRef::new(request.jar.package.clone(), request.jar.op.clone());
    let txn = guard_ready(view, TxnBuilder::new().if_absent(&key), &package)?;
    Ok(txn.put(&key, &request.jar).returning(()))
}

/// Deletes a JAR id and starts the safe removal of its package. Jobs that use the package keep running. A package
/// that a schedule or a deployment holds stays READY, and is left to [`super::sweep_orphan_jar`]. Scope: the JAR's
/// key and [`crate::Scope::package`] of its package, so load the JAR first.
pub fn delete_jar(view: &View, id: &str) -> Result<Plan<()>, Rejection> {
    let key = JarKey { jar: id.into() };
    let Some(jar) = view.get(&key)? else {
        return Err(Rejection::not_found(format!("File {id} does not exist.")));
    };
    let txn = TxnBuilder::new().if_unchanged(&key, &jar).delete(&key);
    let package_key = PackageKey::new(&jar.package);
    let txn = match (view.get(&package_key)?, unless_held(view, &jar.package)?) {
        (Some(package), Some(unheld)) if package.op == jar.op && package.state == PackageState::Ready => {
            start_removal(view, txn.and(unheld), &package_key, &package, "its JAR was deleted")
        }
        _ => txn,
    };
    Ok(txn.returning(()))
}

/// Returns every uploaded JAR, newest first. Scope: all JARs.
pub fn jars(view: &View) -> Result<Vec<(String, Stored<Jar>)>, Rejection> {
    let mut all: Vec<_> = view.all::<JarKey>()?.into_iter().map(|(key, jar)| (key.jar, jar)).collect();
    all.sort_by(|a, b| (b.1.uploaded_at_ms, &b.0).cmp(&(a.1.uploaded_at_ms, &a.0)));
    Ok(all)
}
