//! Reads packages from the records: their status, references and manifests.

use std::time::Duration;

use kv_client::TypedKey as _;
use records::{
    Class, Scope, UnitId,
    keys::{ManifestKey, NameKey, UnitKey, UseKey, below, uses_on},
    nodes::live_servers,
    ownership::Owned as _,
    packages::{
        PackageHolder, PackageStatus, Preview, Refs, Remove, held_by, package_status, preview, ready_package,
        refs, versions_status,
    },
    record::{Manifest, Unit, UnitOrigin},
};
use rest_types::Package;
use serde::Serialize;

use crate::{client::Client, exit::Failure};

/// How long a listing waits for a node to report its disk.
const DISK_TIMEOUT: Duration = Duration::from_secs(2);

/// A row of the list of packages. Only intact copies on live nodes count.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PackageSummary {
    pub name: String,
    pub version: String,
    pub status: &'static str,
    pub copies: usize,
    pub usage_count: usize,
    pub held_by: Vec<PackageHolder>,
    pub files: u64,
    pub bytes: u64,
    pub origin: UnitOrigin,
    created_by: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    team: Option<String>,
    #[serde(skip)]
    pub created_at_ms: u64,
}

impl Client<'_> {
    /// Returns every readable package.
    pub(crate) async fn packages(self) -> Result<Vec<PackageSummary>, Failure> {
        let view = self.load_to_list(Scope::packages()).await?;
        if live_servers(&view)?.is_empty()
            && let Some(advice) = self.freeze_advice().await
        {
            eprintln!("note: packages show as LOST until a node registers; {advice}");
        }
        let (found, mut rows) = (self.copies(&view, DISK_TIMEOUT).await?, Vec::new());
        for (UnitKey { unit: id }, unit) in view.all::<UnitKey>()? {
            let Some(copies) = found.get(&id) else { continue };
            rows.push(PackageSummary {
                usage_count: view.count(&below(UseKey::PREFIX, &id))?,
                held_by: held_by(&view, &id)?,
                name: id.name,
                version: id.version,
                status: copies.status,
                copies: copies.intact,
                files: unit.files,
                bytes: unit.bytes,
                origin: unit.origin,
                created_by: unit.created_by().map(str::to_owned),
                team: unit.team().map(str::to_owned),
                created_at_ms: unit.created_at_ms,
            });
        }
        Ok(rows)
    }

    /// Returns the status of every version of a name, according to the records and the nodes' disks.
    pub(crate) async fn versions(self, name: &str) -> Result<Vec<PackageStatus>, Failure> {
        records::names::check_name(name)?;
        let mut found = versions_status(&self.load_to_list(Scope::packages_named(name)).await?, name)?;
        self.check_disks(&mut found, DISK_TIMEOUT).await;
        Ok(found)
    }

    /// Returns the status of a package, according to the records and the nodes' disks.
    pub(crate) async fn package(self, unit: &UnitId) -> Result<Package, Failure> {
        let view = self.load(Scope::version(unit)).await?;
        let mut status = package_status(&view, unit)?;
        self.check_disks(std::slice::from_mut(&mut status), DISK_TIMEOUT).await;
        Ok(Package::of(status, view.get(&UnitKey::new(unit))?.as_deref()))
    }

    /// Returns the record of the package that the operation `op` created, or `None` once that is gone.
    pub(crate) async fn package_record(self, unit: &UnitId, op: &str) -> Result<Option<Unit>, Failure> {
        let key = UnitKey::new(unit);
        let found = self.load(Scope::default().and_key(&key)).await?.get(&key)?;
        Ok(found.map(|found| found.value).filter(|found| found.op == op))
    }

    /// Returns the references to a package, or `None` if it does not exist.
    pub(crate) async fn refs(self, unit: &UnitId) -> Result<Option<Refs>, Failure> {
        match refs(&self.load(Scope::version(unit)).await?, unit) {
            Err(rejection) if rejection.class == Class::NotFound => Ok(None),
            found => Ok(Some(found?)),
        }
    }

    /// True if the package does not exist, and its name is not a misspelling of one that differs in letter case.
    pub(crate) async fn is_absent(self, unit: &UnitId) -> Result<bool, Failure> {
        let (key, name) = (UnitKey::new(unit), NameKey::of(&unit.name));
        let view = self.load(Scope::default().and_key(&key).and_key(&name)).await?;
        Ok(view.created_at(&key)?.is_none()
            && view.readable(&name)?.is_none_or(|held| held.name == unit.name))
    }

    /// Returns the number of jobs that use a node's copy.
    pub(crate) async fn uses(self, unit: &UnitId, node: &str) -> Result<usize, Failure> {
        Ok(self.load(Scope::version(unit)).await?.count(&uses_on(unit, node))?)
    }

    /// Returns what a removal would do, or why it would be rejected.
    pub(crate) async fn preview_removal(self, unit: &UnitId, force: bool) -> Result<Preview, Failure> {
        let request = Remove { unit: unit.clone(), op: None, reason: String::new() };
        Ok(preview(&self.load(Scope::version(unit)).await?, &request, force)?)
    }

    /// Returns the manifest of a READY package, with its digest.
    pub(crate) async fn manifest(self, unit: &UnitId) -> Result<(String, Manifest), Failure> {
        let view = self.load(Scope::version(unit)).await?;
        ready_package(&view, unit)?;
        let gone = || Failure::not_found(format!("the manifest of {unit} no longer exists"));
        let digest =
            view.get(&UnitKey::new(unit))?.and_then(|found| found.value.manifest).ok_or_else(gone)?;
        let key = ManifestKey { digest };
        let manifest = self.load(Scope::default().and_key(&key)).await?.get(&key)?.ok_or_else(gone)?.value;
        Ok((key.digest, manifest))
    }
}
