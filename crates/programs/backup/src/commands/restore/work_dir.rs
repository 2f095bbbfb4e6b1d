//! Publishes a backup's packages in the work directory of a stopped node.
//!
//! Each package keeps its operation id. When the node starts, it verifies the copy and reports it as it does after any
//! restart. An interrupted restore leaves only complete packages, and can be repeated.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown},
    path::Path,
};

use ctl_client::exit::{CONFLICT, Failure};
use package_files::{Manifest, PackageStore, Sealed, StoreError, StoreOptions};

use crate::{
    format::PackageEntry,
    reader::{Named, Reader},
    storage::{at, failure, local::lock_file},
};

/// The file that a running node holds a lock on.
const LOCK: &str = "lock";
const ROOT: u32 = 0;

/// Fails if a node is running on the directory. Creates nothing.
pub(crate) fn check_stopped(work_dir: &Path) -> Result<(), Failure> {
    if work_dir.join(LOCK).exists() { lock(work_dir).map(drop) } else { Ok(()) }
}

fn lock(work_dir: &Path) -> Result<File, Failure> {
    let running = format!("{} is in use: stop its node before you restore", work_dir.display());
    lock_file(&work_dir.join(LOCK))?.ok_or_else(|| Failure::new(CONFLICT, running))
}

/// Restores the packages of a verified backup, and creates the directory if necessary.
pub(crate) fn restore(backup: &Reader, work_dir: &Path) -> Result<(), Failure> {
    let packages = &backup.index.packages;
    let work_dir = &std::path::absolute(work_dir).map_err(at(work_dir))?;
    let created: Vec<&Path> = work_dir.ancestors().take_while(|dir| !dir.exists()).collect();
    let existing = created.last().and_then(|dir| dir.parent()).unwrap_or(work_dir);
    let owner = existing.metadata().map_err(at(existing))?;
    fs::create_dir_all(work_dir).map_err(at(work_dir))?;
    // A node that has used the directory has chosen its mode, which its jobs may depend on.
    if !work_dir.join(LOCK).exists()
        && let Err(error) = fs::set_permissions(work_dir, Permissions::from_mode(0o700))
    {
        eprintln!("warning: failed to close {} to other accounts: {error}", work_dir.display());
    }
    let _lock = lock(work_dir)?;
    let store = PackageStore::open(work_dir, StoreOptions { min_free_bytes: 0 }).map_err(at(work_dir))?;
    let restored = packages.iter().try_for_each(|package| {
        let context = format!("failed to restore package {}", package.id);
        restore_package(&store, backup, package).map_err(|failure| failure.with_context(&context))
    });
    // A restore often runs as root, but the node runs as the owner of the directory.
    if owner.uid() != ROOT {
        let hand_over = |path: &Path, is_deep| chown_from_root(path, &owner, is_deep).map_err(at(path));
        created.iter().try_for_each(|dir| hand_over(dir, false))?;
        let layout = store.layout();
        [work_dir.join(LOCK), layout.store()].iter().try_for_each(|path| hand_over(path, true))?;
        hand_over(&layout.packages(), false)?;
        // Directories that the package store did not publish belong to the user.
        for PackageEntry { id, .. } in packages {
            if matches!(store.installed(&id.name, &id.version), Ok(Some(found)) if !found.is_tentative()) {
                let versions = layout.packages().join(&id.name);
                hand_over(&versions, false)?;
                hand_over(&versions.join(&id.version), true)?;
            }
        }
    }
    restored
}

fn restore_package(store: &PackageStore, backup: &Reader, package: &PackageEntry) -> Result<(), Failure> {
    let (name, version, op) = (&package.id.name, &package.id.version, &package.op);
    let installed = store.installed(name, version).map_err(of_store)?;
    let is_same = installed.as_ref().is_some_and(|found| found.op == *op);
    if is_same && store.verify(name, version).is_ok_and(|report| report.is_clean()) {
        return Ok(());
    }
    let manifest = backup.manifest(package)?;
    let publish = || {
        let sealed = stage(store, backup, op, manifest)?;
        match installed {
            Some(damaged) if is_same => {
                store.give_up(name, version, &damaged.op).map_err(of_store)?;
                store.empty_trash(&damaged.op).map_err(of_store)?;
            }
            // It was created after the backup, so a later backup may need it.
            Some(newer) => {
                store.set_aside(name, version, &newer.op).map_err(of_store)?;
            }
            None => {}
        }
        match sealed.publish(name, version) {
            Err(StoreError::Occupied(path)) => {
                Err(failure(&path, "this directory is not a package: move it away"))
            }
            published => published.map_err(of_store),
        }
    };
    publish().inspect_err(|_| drop(store.discard(op)))
}

/// Copies the package's files into a staging directory, and verifies them again.
fn stage(store: &PackageStore, backup: &Reader, op: &str, manifest: Manifest) -> Result<Sealed, Failure> {
    let mut staging = store.stage(op).map_err(of_store)?;
    for file in manifest.files() {
        if staging.reuse(file).map_err(of_store)? {
            continue;
        }
        let part = staging.part(file);
        backup.copy_file(file, &mut Named(File::create(&part).map_err(at(&part))?, &part))?;
        staging.add_part(file).map_err(of_store)?;
    }
    let mut sealed = staging.seal().map_err(of_store)?;
    // The same files, plus the modes that publishing applies.
    sealed.manifest = manifest;
    Ok(sealed)
}

fn of_store(error: StoreError) -> Failure {
    Failure::failed(error.to_string())
}

/// Gives a path that root owns to `owner`, with everything below it if `is_deep`. Follows no symbolic link.
fn chown_from_root(path: &Path, owner: &fs::Metadata, is_deep: bool) -> io::Result<()> {
    let found = path.symlink_metadata()?;
    if is_deep && found.is_dir() {
        path.read_dir()?.try_for_each(|entry| chown_from_root(&entry?.path(), owner, true))?;
    }
    if found.uid() == ROOT { lchown(path, Some(owner.uid()), Some(owner.gid())) } else { Ok(()) }
}
