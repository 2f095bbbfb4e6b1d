//! Applies, reads and changes schedules. Every call goes to a dispatcher.

use std::path::Path;

use records::schedules::ScheduleChanged;
use reqwest::{Method, RequestBuilder};
use rest_types::{ScheduleDetails, ScheduleRequest, Schedules};
use serde::de::DeserializeOwned;

use super::{
    Client,
    deployments::{Parameters, with_query},
    rest::parse,
};
use crate::exit::Failure;

impl Client<'_> {
    /// Sends a request without a body. It is retried on other dispatchers, so a POST needs a request id.
    async fn ask_of_schedules<T: DeserializeOwned>(self, method: Method, path: &str) -> Result<T, Failure> {
        let dispatchers = self.dispatchers().await?;
        let with_timeout = async |request: RequestBuilder| Ok(request.timeout(self.timeout()));
        parse(dispatchers.call(method, path, true, with_timeout).await?).await
    }

    /// Reads every page of the list.
    pub async fn schedules(self) -> Result<Schedules, Failure> {
        let mut all = Schedules::default();
        loop {
            let path = with_query("/schedules", &[("cursor", all.next.take())]);
            let page: Schedules = self.ask_of_schedules(Method::GET, &path).await?;
            all.schedules.extend(page.schedules);
            all.unreadable.extend(page.unreadable);
            all.next = page.next;
            if all.next.is_none() {
                return Ok(all);
            }
        }
    }

    /// Reads the schedule with a valid name.
    pub async fn schedule(self, name: &str) -> Result<ScheduleDetails, Failure> {
        self.schedule_with(name, &[]).await
    }

    /// Like [`Self::schedule`], with the route's query parameters.
    pub async fn schedule_with(self, name: &str, query: &Parameters<'_>) -> Result<ScheduleDetails, Failure> {
        self.ask_of_schedules(Method::GET, &with_query(&format!("/schedules/{name}"), query)).await
    }

    /// Creates or changes a schedule, with a local `jar` unless the request names one.
    pub async fn apply_schedule(
        self,
        name: &str,
        request: &ScheduleRequest,
        jar: Option<&Path>,
        query: &Parameters<'_>,
    ) -> Result<ScheduleChanged, Failure> {
        let (dispatchers, path) =
            (self.dispatchers().await?, with_query(&format!("/schedules/{name}"), query));
        parse(self.send_with_jar(&dispatchers, Method::PUT, &path, request, jar).await?).await
    }

    /// Requests an action, such as `backfill`, which is the last segment of its route.
    pub async fn act_on_schedule(
        self,
        name: &str,
        action: &str,
        query: &Parameters<'_>,
    ) -> Result<ScheduleChanged, Failure> {
        self.ask_of_schedules(Method::POST, &with_query(&format!("/schedules/{name}/{action}"), query)).await
    }

    /// Returns the warnings of the deletion.
    pub async fn delete_schedule(self, name: &str) -> Result<Vec<String>, Failure> {
        /// After a lost response, the body is the error of a schedule that is gone.
        #[derive(serde::Deserialize)]
        struct Deleted {
            #[serde(default)]
            warnings: Vec<String>,
        }
        let deleted: Deleted = self.ask_of_schedules(Method::DELETE, &format!("/schedules/{name}")).await?;
        Ok(deleted.warnings)
    }
}
