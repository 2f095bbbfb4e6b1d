//! Applies, reads and changes deployments, and requests savepoints. Every call goes to a dispatcher.

use std::{ops::ControlFlow, path::Path, time::Duration};

use records::{
    JobId, Scope, View,
    deployments::Changed,
    keys::{JobKey, encode_value},
};
use reqwest::{Method, RequestBuilder};
use rest_types::{DeploymentDetails, DeploymentMetrics, DeploymentRequest, Deployments, StateReport};
use serde::de::DeserializeOwned;

use super::{Client, find_job, rest::parse};
use crate::exit::Failure;

/// A dispatcher makes three requests to a node for a prune, and waits up to five minutes for each.
const STATE_TIMEOUT: Duration = Duration::from_secs(16 * 60);

/// Query parameters. Those without a value are not sent.
pub(crate) type Parameters<'a> = [(&'a str, Option<String>)];

pub(super) fn with_query(path: &str, parameters: &Parameters<'_>) -> String {
    let pairs = parameters
        .iter()
        .filter_map(|(name, value)| Some(format!("{name}={}", encode_value(value.as_ref()?))));
    format!("{path}?{}", pairs.collect::<Vec<_>>().join("&")).trim_end_matches('?').to_owned()
}

impl Client<'_> {
    /// Sends a request without a body. It is retried on other dispatchers, so a POST needs a request id.
    async fn ask<T: DeserializeOwned>(self, method: Method, path: &str) -> Result<T, Failure> {
        let with_timeout = async |request: RequestBuilder| Ok(request.timeout(self.timeout()));
        parse(self.dispatchers().await?.call(method, path, true, with_timeout).await?).await
    }

    /// Lists the deployments that the user may see.
    pub async fn deployments(self) -> Result<Deployments, Failure> {
        self.ask(Method::GET, "/deployments").await
    }

    /// Reads the deployment with a valid name.
    pub async fn deployment(self, name: &str) -> Result<DeploymentDetails, Failure> {
        self.ask(Method::GET, &format!("/deployments/{name}")).await
    }

    /// Reads the samples of the deployment with a valid name.
    pub async fn deployment_metrics(self, name: &str) -> Result<DeploymentMetrics, Failure> {
        self.ask(Method::GET, &format!("/deployments/{name}/metrics")).await
    }

    /// Creates or changes a deployment, with a local `jar` unless the request names one.
    pub async fn apply_deployment(
        self,
        name: &str,
        request: &DeploymentRequest,
        jar: Option<&Path>,
        query: &Parameters<'_>,
    ) -> Result<Changed, Failure> {
        let (dispatchers, path) =
            (self.dispatchers().await?, with_query(&format!("/deployments/{name}"), query));
        let mut body = serde_json::json!(request);
        // During an upgrade, a dispatcher rejects a setting that it does not know, even without a value.
        body.as_object_mut().into_iter().for_each(|settings| settings.retain(|_, value| !value.is_null()));
        parse(self.send_with_jar(&dispatchers, Method::PUT, &path, &body, jar).await?).await
    }

    /// Requests an action, such as `suspend`, which is the last segment of its route.
    pub async fn act_on_deployment(
        self,
        name: &str,
        action: &str,
        query: &Parameters<'_>,
    ) -> Result<Changed, Failure> {
        self.ask(Method::POST, &with_query(&format!("/deployments/{name}/{action}"), query)).await
    }

    /// Requests the deletion of a deployment, with `force` as the route's parameter.
    pub async fn delete_deployment(self, name: &str, force: bool) -> Result<(), Failure> {
        self.ask::<serde::de::IgnoredAny>(Method::DELETE, &format!("/deployments/{name}?force={force}"))
            .await
            .map(drop)
    }

    /// Lists or prunes the state directory, or the part of it with a deployment's valid name.
    pub async fn state(
        self,
        name: Option<&str>,
        older_than: Option<String>,
        orphans: bool,
        prune: bool,
    ) -> Result<StateReport, Failure> {
        let orphans = orphans.then(|| "true".to_owned());
        let query = [("older-than", older_than), ("deployment", name.map(Into::into)), ("orphans", orphans)];
        let (method, path) = match name {
            _ if !prune => (Method::GET, with_query("/state", &query)),
            // The route that its owner may call.
            Some(name) if query[2].1.is_none() => {
                (Method::POST, with_query(&format!("/deployments/{name}/prune-state"), &query[..1]))
            }
            _ => (Method::POST, with_query("/state/prune", &query)),
        };
        let dispatchers = self.dispatchers().await?;
        let with_timeout =
            async |request: RequestBuilder| Ok(request.timeout(self.timeout().max(STATE_TIMEOUT)));
        parse(dispatchers.call(method, &path, true, with_timeout).await?).await
    }

    /// Stores the request for a savepoint of a job.
    pub async fn request_savepoint(self, job: &JobId, query: &Parameters<'_>) -> Result<(), Failure> {
        self.ask::<serde::de::IgnoredAny>(Method::POST, &with_query(&format!("/jobs/{job}/snapshots"), query))
            .await
            .map(drop)
    }

    /// Waits for the result of the savepoint request with this id, and returns the savepoint's path.
    pub async fn await_savepoint(self, job: &JobId, id: &str) -> Result<String, Failure> {
        let check = |view: &View| {
            let record = find_job(view, job)?;
            let request = record.snapshots.requests.iter().find(|it| it.id.as_deref() == Some(id)).cloned();
            let reason = match request.map(|it| (it.savepoint, it.error)) {
                Some((Some(path), _)) => return Ok(ControlFlow::Break(path)),
                Some((_, Some(error))) => error,
                Some(_) if !record.state.is_terminal() => return Ok(ControlFlow::Continue(())),
                Some(_) => format!("the job is {} without a result", record.state.as_str()),
                None => "the job's record no longer has the request".to_owned(),
            };
            Err(Failure::failed(format!("failed to take a savepoint of job {job}: {reason}")))
        };
        Ok(self.until(&Scope::default().and_key(&JobKey::new(job)), None, check).await?.unwrap_or_default())
    }
}
