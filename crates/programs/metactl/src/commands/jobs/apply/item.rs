//! Sends one deployment or schedule to a dispatcher, and prints the response.

use std::path::Path;
use std::{fmt, io};

use ctl_client::{
    cli::{Globals, Retries},
    client::{
        packages::{FileOwner, RunPackages},
        preview_with_stub,
    },
    exit::{Failure, JOB_FAILED, NOT_FOUND, USAGE},
};
use records::TriggerId;
use records::deployments::Changed;
use records::record::{DeploymentPolicy, SchedulePolicy};
use records::schedules::ScheduleChanged;
use rest_types::{DeploymentRequest, RunRequest, ScheduleRequest};
use serde::Serialize;

use super::jar::LocalJar;
use crate::commands::jobs::job_file::{JobFile, Settings};
use crate::commands::jobs::request_id::RequestId;
use crate::commands::jobs::{deployment, schedule};

/// Query parameters. Those without a value are not sent.
pub(crate) type Query = Vec<(&'static str, Option<String>)>;

/// Returns the parameter of a flag. One that is off is not sent, because an earlier release may not know it.
pub(crate) fn flag(name: &'static str, is_on: bool) -> (&'static str, Option<String>) {
    (name, is_on.then(|| "true".to_owned()))
}

/// A deployment or a schedule that is ready to be sent.
pub(crate) struct Item {
    pub kind: &'static str,
    pub name: String,
    /// With the team of its file.
    pub globals: Globals,
    pub packages: RunPackages,
    pub is_application: bool,
    jar: Option<LocalJar>,
    request: Request,
}

enum Request {
    Deployment(Box<DeploymentRequest>, Query, RequestId),
    Schedule(Box<ScheduleRequest>),
}

/// What a request has changed, or would change.
#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum Response {
    Deployment(Changed),
    Schedule(ScheduleChanged),
}

impl Item {
    /// `query` is sent with every request.
    pub(crate) async fn deployment(
        globals: &Globals,
        file: JobFile<DeploymentPolicy>,
        query: Query,
        request_id: &RequestId,
    ) -> Result<Self, Failure> {
        Self::new(globals, file, |policy, run| {
            let request = DeploymentRequest { policy, run };
            Request::Deployment(Box::new(request), query, request_id.clone())
        })
        .await
    }

    pub(crate) async fn schedule(globals: &Globals, file: JobFile<SchedulePolicy>) -> Result<Self, Failure> {
        Self::new(globals, file, |policy, run| {
            let request = ScheduleRequest { policy, run };
            Request::Schedule(Box::new(request))
        })
        .await
    }

    async fn new<S: Settings>(
        globals: &Globals,
        file: JobFile<S>,
        request: impl FnOnce(S, RunRequest) -> Request,
    ) -> Result<Self, Failure> {
        let JobFile { name, team, settings, mut run, jar, class_path, files } = file;
        let globals = Globals { retries: Retries::Submission, ..globals.with_team_of_file(team)? };
        let has_local_files = class_path.iter().chain(&files).any(|input| input.path.is_some());
        let owner =
            if has_local_files { Box::pin(existing_owner(&globals, S::KIND, &name)).await? } else { None };
        let packages =
            Box::pin(RunPackages::read(globals.client(), &mut run, &class_path, &files, owner)).await?;
        let jar = match jar {
            Some(path) => Some(LocalJar::read(path).await),
            None => None,
        };
        Ok(Self {
            kind: S::KIND,
            name,
            globals,
            packages,
            is_application: run.options.is_application(),
            jar,
            request: request(settings, run),
        })
    }

    /// Makes a dry run with further parameters.
    pub(crate) async fn preview_with(&self, mut query: Query) -> Result<Response, Failure> {
        query.push(flag("dry-run", true));
        let Some(jar) = &self.jar else { return self.send_with(query, None).await };
        if let Some(result) = self.send_by_digest(jar, &query).await {
            return result;
        }
        let send = async |file: &Path, stub_of| {
            self.send_with([query.clone(), vec![("stub-of", stub_of)]].concat(), Some(file)).await
        };
        preview_with_stub(&jar.path, jar.digests.as_deref(), send).await
    }

    /// Makes a dry run that also runs main(), after it has deployed the local files.
    pub(crate) async fn plan(&self) -> Result<Response, Failure> {
        self.packages.upload(self.globals.client()).await?;
        self.send(vec![flag("plan", true), flag("dry-run", true)]).await
    }

    /// Makes a dry run that needs none of the local files.
    pub(crate) async fn preview(&self) -> Result<Response, Failure> {
        self.preview_with(vec![("to-upload", self.packages.to_upload())]).await
    }

    /// Deploys the local files, and stores the request.
    pub(crate) async fn apply(&self) -> Result<Response, Failure> {
        Box::pin(self.packages.deploy(self.globals.client(), async |_| self.preview().await)).await?;
        self.store().await
    }

    /// Stores a request whose local files are deployed.
    pub(crate) async fn store(&self) -> Result<Response, Failure> {
        let command = format!("{} describe {}", self.kind, self.name);
        let stored =
            self.packages.send_with_files(self.globals.client(), async || self.send(Vec::new()).await).await;
        stored.map_err(|failure| failure.with_check_command(&command))
    }

    async fn send(&self, query: Query) -> Result<Response, Failure> {
        let Some(jar) = &self.jar else { return self.send_with(query, None).await };
        match self.send_by_digest(jar, &query).await {
            Some(result) => result,
            None => self.send_with(query, Some(&jar.path)).await,
        }
    }

    /// Returns `None` if the dispatcher needs the JAR.
    async fn send_by_digest(&self, jar: &LocalJar, query: &Query) -> Option<Result<Response, Failure>> {
        let digests = jar.digests.clone().filter(|_| !jar.must_upload())?;
        match self.send_with([query.clone(), vec![("jar-digest", Some(digests))]].concat(), None).await {
            // The JAR is new, or the dispatcher's release does not know the parameter.
            Err(failure) if [NOT_FOUND, USAGE].contains(&failure.code) => {
                jar.require_upload();
                None
            }
            result => Some(result),
        }
    }

    async fn send_with(&self, mut query: Query, jar: Option<&Path>) -> Result<Response, Failure> {
        let (client, name) = (self.globals.client(), &self.name);
        match &self.request {
            Request::Deployment(request, own, request_id) => {
                let digests = self.jar.as_ref().map(|jar| &jar.digests);
                query.extend(request_id.add_to(own.clone(), &(request, digests)));
                Box::pin(client.apply_deployment(name, request, jar, &query)).await.map(Response::Deployment)
            }
            Request::Schedule(request) => {
                Box::pin(client.apply_schedule(name, request, jar, &query)).await.map(Response::Schedule)
            }
        }
    }

    pub(crate) fn print(&self, response: &Response, is_dry_run: bool) -> io::Result<()> {
        match response {
            Response::Deployment(changed) => {
                deployment::print_change(&self.globals, &self.name, changed, is_dry_run)
            }
            Response::Schedule(changed) => {
                schedule::print_change(&self.globals, &self.name, changed, is_dry_run)
            }
        }
    }
}

/// Returns the owner of a deployment or a schedule, if it exists.
async fn existing_owner(globals: &Globals, kind: &str, name: &str) -> Result<Option<FileOwner>, Failure> {
    let client = globals.client();
    let owner = if kind == SchedulePolicy::KIND {
        client
            .schedule(name)
            .await
            .map(|found| FileOwner::of_object(found.row.team, found.row.created_by, &found.run))
    } else {
        client
            .deployment(name)
            .await
            .map(|found| FileOwner::of_object(found.row.team, found.row.created_by, &found.run))
    };
    match owner {
        Err(failure) if failure.code == NOT_FOUND => Ok(None),
        owner => owner.map(Some),
    }
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind, self.name)
    }
}

impl Response {
    pub(crate) fn differs(&self) -> bool {
        match self {
            Self::Deployment(changed) => changed.is_new || !changed.differences.is_empty(),
            Self::Schedule(changed) => !changed.differences.is_empty(),
        }
    }

    pub(crate) fn warnings(&mut self) -> &mut Vec<String> {
        let (Self::Deployment(Changed { warnings, .. }) | Self::Schedule(ScheduleChanged { warnings, .. })) =
            self;
        warnings
    }

    pub(crate) fn obstacles(&mut self) -> &mut Vec<String> {
        let (Self::Deployment(Changed { obstacles, .. }) | Self::Schedule(ScheduleChanged { obstacles, .. })) =
            self;
        obstacles
    }

    pub(crate) fn check(&mut self) -> &mut Option<TriggerId> {
        let (Self::Deployment(Changed { check, .. }) | Self::Schedule(ScheduleChanged { check, .. })) = self;
        check
    }

    /// Returns the failure of the generation that the request equals, because of which it was not applied.
    pub(crate) fn earlier_failure(&self) -> Option<Failure> {
        let Self::Deployment(Changed { earlier_failure: Some(reason), generation, .. }) = self else {
            return None;
        };
        Some(Failure::new(
            JOB_FAILED,
            format!("generation {generation} has failed; pass --retry to try the same file again: {reason}"),
        ))
    }
}
