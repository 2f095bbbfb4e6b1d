//! Finds the schedules and deployments that hold packages, without downloading the pin of each waiting job.

use std::collections::BTreeMap;

use records::{
    PackageId,
    packages::{PackageHolder, read_holders},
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
    held_by: Vec<PackageHolder>,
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
        let holders = |row: ListedPackage| Some((PackageId::new(&row.name, &row.version).ok()?, row.held_by));
        Ok(listed.packages.into_iter().filter_map(holders).collect())
    }
}
