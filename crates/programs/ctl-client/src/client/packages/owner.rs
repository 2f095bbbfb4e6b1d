//! Chooses the package of a job's local file so that it belongs to the job's owner.

use std::collections::BTreeMap;

use records::keys::PackageKey;
use records::ownership::{Owned as _, team_owner};
use records::packages::{is_content_named, owned_names, ready_package};
use records::{PackageId, Scope};
use reqwest::{Method, StatusCode};

use super::path_of;
use crate::client::Client;
use crate::exit::{FAILED, Failure};

/// The owner of a job. It has neither a team nor a user in a cluster that is not secured.
#[derive(Default)]
pub struct FileOwner {
    pub(super) team: Option<String>,
    user: Option<String>,
    /// The packages of the local files that the job has now.
    current: Vec<PackageId>,
}

impl FileOwner {
    /// Returns the owner of a new job.
    pub(super) async fn of_caller(client: Client<'_>) -> Result<Self, Failure> {
        let mut owner = Self { team: client.globals.team.clone(), ..Self::default() };
        if owner.team.is_none() {
            owner.user = match client.whoami().await {
                Ok((_, caller)) => caller.user,
                // The next request reports what is wrong with the credential.
                Err(failure) if failure.code == FAILED => None,
                Err(failure) => return Err(failure),
            };
        }
        Ok(owner)
    }

    /// Returns the owner of an existing deployment or schedule. `run` has the fields of its description.
    pub fn of_object(team: Option<String>, user: Option<String>, run: &BTreeMap<String, String>) -> Self {
        let lists = ["run.classpath", "run.files"].into_iter().filter_map(|field| run.get(field));
        let names = lists.flat_map(|list| serde_json::from_str::<Vec<String>>(list).unwrap_or_default());
        Self { team, user, current: names.flat_map(|name| name.parse()).filter(is_content_named).collect() }
    }

    /// Returns the package to use in place of `shared`, and whether it is READY.
    pub(super) async fn package_for(
        &self,
        client: Client<'_>,
        shared: PackageId,
    ) -> Result<(PackageId, bool), Failure> {
        // Another name would upgrade the job, although its file has not changed.
        if let Some(id) = self.current.iter().find(|current| current.version == shared.version)
            && is_ready(client, id).await?
        {
            return Ok((id.clone(), true));
        }
        let Some(owner) = self.team.as_deref().map(team_owner).or_else(|| self.user.clone()) else {
            return Ok((shared.clone(), is_ready(client, &shared).await?));
        };
        for name in owned_names(&shared.name, &owner) {
            let id = PackageId::new(&name, &shared.version)?;
            let view = client.load(Scope::default().and_key(&PackageKey::new(&id))).await?;
            let has_moved = match view.readable(&PackageKey::new(&id))? {
                Some(package) => package.team() != self.team.as_deref(),
                None => is_hidden(client, &id).await?,
            };
            if !has_moved {
                return Ok((id.clone(), ready_package(&view, &id).is_ok()));
            }
        }
        Err(Failure::failed(format!(
            "every name for package {shared} belongs to another team: rename the file"
        )))
    }
}

async fn is_ready(client: Client<'_>, package: &PackageId) -> Result<bool, Failure> {
    Ok(ready_package(&client.load(Scope::default().and_key(&PackageKey::new(package))).await?, package)
        .is_ok())
}

/// The records that a user reads lack a private team's package.
async fn is_hidden(client: Client<'_>, package: &PackageId) -> Result<bool, Failure> {
    let (dispatchers, path) = (client.dispatchers().await?, path_of(package));
    let response = dispatchers
        .send(Method::GET, &path, true, async |request| Ok(request.timeout(client.timeout())))
        .await?;
    Ok(response.status() == StatusCode::FORBIDDEN)
}
