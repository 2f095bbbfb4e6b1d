//! Finds the schedules and deployments that hold packages, without downloading the pin of each waiting job.

use std::collections::BTreeMap;

use records::{
    PackageId, Scope,
    keys::PinKey,
    packages::{PackageHolder, held_by, read_holders},
};
use reqwest::Method;
use serde::Deserialize;

use crate::{
    client::{
        rest::parse,
        source::{Source, Via},
    },
    exit::Failure,
};

/// The part of `GET /icp` that names the holders.
#[derive(Deserialize)]
struct Listed {
    packages: Vec<ListedPackage>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListedPackage {
    name: String,
    version: String,
    /// A dispatcher of 0.6.0 omits it.
    held_by: Option<Vec<PackageHolder>>,
}

impl Source<'_> {
    /// Returns the holders of at least those of `packages` that still exist.
    pub(super) async fn holders(
        &self,
        packages: &[PackageId],
    ) -> Result<BTreeMap<PackageId, Vec<PackageHolder>>, Failure> {
        let (rest, timeout) = match &self.via {
            Via::Replica(store) => return read_holders(store, packages).await,
            Via::Rest(rest) => (rest, self.client.timeout()),
        };
        let listed: Listed = parse(rest.simple(Method::GET, "/icp", timeout).await?).await?;
        let holders =
            |row: ListedPackage| Some((PackageId::new(&row.name, &row.version).ok()?, row.held_by?));
        if let Some(holders) = listed.packages.into_iter().map(holders).collect() {
            return Ok(holders);
        }
        let pins = rest.read(&Scope::default().and_all::<PinKey>(), timeout).await?;
        packages.iter().map(|package| Ok((package.clone(), held_by(&pins, package)?))).collect()
    }
}
