//! Sends requests to dispatchers, with the user's credential and with failover.

mod discovery;
mod download;
mod outcome;
mod proxy;
mod reply;
mod retries;
mod stored_records;
mod upload;

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use reqwest::{
    Method, RequestBuilder, Response, StatusCode,
    header::{AUTHORIZATION, HeaderValue},
};

pub use self::download::{Downloads, PackageFile, Sink};
use self::{
    outcome::Attempts,
    retries::{BACKOFF, OverloadBackoff, Setback, is_overload},
    upload::{Sent, stalled},
};
pub(crate) use self::{
    outcome::key_of,
    reply::{Reply, parse, success},
    upload::JarUpload,
};
use crate::{
    address::{protects_token, without_scheme},
    cli::{Retries, Staleness},
    exit::Failure,
    show,
    tls::Credentials,
};

/// The route that serves records.
const RECORDS: &str = "/records";

/// The dispatchers of one cluster.
#[derive(Debug, Clone)]
pub struct Dispatchers {
    urls: Vec<String>,
    /// The index of the URL that responded last, so that a dead dispatcher delays only one request.
    first: Arc<AtomicUsize>,
    http: reqwest::Client,
    token: Option<HeaderValue>,
    has_session: bool,
    team: Option<String>,
    tls: Credentials,
    /// Set if the command accepts stale records.
    staleness: Option<Staleness>,
    retries: Retries,
    command_timeout: Duration,
    /// The progress of the upload that the requests carry.
    upload: Option<Sent>,
}

/// The result of one attempt that does not fail the request.
enum Attempt {
    Responded(Response),
    /// The dispatcher or the store lacks capacity, and nothing was applied.
    Rejected(Response),
    Failed(Setback),
}

impl Dispatchers {
    /// The dispatchers' base URLs.
    pub fn urls(&self) -> &[String] {
        &self.urls
    }

    /// Returns each URL with a client that does not fail over.
    pub(super) fn each(&self) -> impl Iterator<Item = (String, Self)> {
        self.urls.iter().map(|url| {
            let urls = vec![url.clone()];
            (url.clone(), Self { urls, first: Arc::default(), retries: Retries::Never, ..self.clone() })
        })
    }

    /// Returns a client of the first dispatcher, for a read that the store can also serve. It neither retries nor accepts
    /// stale records.
    pub(super) fn one_try(&self) -> Option<Self> {
        self.each().next().map(|(_, one)| Self { staleness: None, ..one })
    }

    /// Returns a client that abandons an attempt once `sent` stands still, because an upload has no timeout of its own.
    pub(super) fn uploading(&self, sent: Sent) -> Self {
        Self { upload: Some(sent), ..self.clone() }
    }

    /// Sends a request with failover, like [`Self::send`], and turns an error status into a failure. The exception is
    /// the response to a repeated deletion that finds nothing.
    pub(crate) async fn call(
        &self,
        method: Method,
        path: &str,
        repeatable: bool,
        make: impl AsyncFn(RequestBuilder) -> Result<RequestBuilder, Failure>,
    ) -> Result<Response, Failure> {
        let response = self.send(method, path, repeatable, make).await?;
        if outcome::has_deleted_before(&response) { Ok(response) } else { success(response).await }
    }

    /// Sends a request to the first reachable dispatcher and returns its response, even with an error status. `make`
    /// builds the request for each attempt. Only a `repeatable` request is retried after a dispatcher's 503, or after it
    /// was sent without a response. Any request is retried, after a pause, if it is rejected for overload.
    pub(crate) async fn send(
        &self,
        method: Method,
        path: &str,
        repeatable: bool,
        make: impl AsyncFn(RequestBuilder) -> Result<RequestBuilder, Failure>,
    ) -> Result<Response, Failure> {
        // A URL resolves these segments, even if they are encoded, so the request would reach another route.
        let mut segments = path.split_once('?').map_or(path, |(path, _)| path).split('/');
        if let Some(segment) = segments.find(|segment| matches!(*segment, "." | "..")) {
            return Err(Failure::usage(format!("{segment:?} is not a valid name")));
        }
        connections::dns::prefetch(&self.urls).await;
        let (mut attempts, mut backoff) = (Attempts::new(&method, path, repeatable), BACKOFF.start());
        let (mut first, count) = (self.first.load(Ordering::Relaxed), self.urls.len());
        let (mut round, mut overload) = (1, OverloadBackoff::new(self.retries, self.command_timeout));
        'rounds: loop {
            let (mut stale, mut limit) = (None, self.retries.attempts(Setback::Interrupted));
            for index in (first..first + count).map(|index| index % count) {
                let url = &self.urls[index];
                let request = make(self.request(method.clone(), url, path)).await;
                let request = request.map_err(|failure| attempts.fail(failure))?;
                let attempt = match self.unless_stalled(request).await {
                    Ok(Ok(response)) => self.examine(url, path, repeatable, response, &mut attempts).await?,
                    Ok(Err(error)) => Attempt::Failed(self.setback(url, &method, &error, &mut attempts)?),
                    Err(stall) => {
                        attempts.add_unanswered(format!("{}: {stall}", url.trim_start_matches("http://")))?;
                        Attempt::Failed(Setback::TimedOut)
                    }
                };
                match attempt {
                    // Another dispatcher may still reach the store.
                    Attempt::Responded(response) if self.is_first_stale(&response) => {
                        stale.get_or_insert((index, response));
                    }
                    Attempt::Responded(response) => {
                        return Ok(self.accept(index, attempts.conclude(response)));
                    }
                    Attempt::Rejected(response) => {
                        if !overload.wait(&response).await {
                            attempts.declined = Some(response);
                            break 'rounds;
                        }
                        // Another dispatcher may have capacity.
                        first = index + 1;
                        continue 'rounds;
                    }
                    Attempt::Failed(setback) => limit = limit.min(self.retries.attempts(setback)),
                }
            }
            if let Some((index, response)) = stale {
                // The body of that response may have timed out while the others were asked.
                let again = make(self.request(method.clone(), &self.urls[index], path)).await?.send().await;
                return Ok(self.accept(index, again.unwrap_or(response)));
            }
            if round * count.max(1) >= limit {
                break;
            }
            round += 1;
            tokio::time::sleep(backoff.next_delay()).await;
        }
        attempts.give_up()
    }

    async fn unless_stalled(&self, request: RequestBuilder) -> Result<reqwest::Result<Response>, String> {
        let Some(sent) = self.upload.clone() else { return Ok(request.send().await) };
        tokio::select! {
            response = request.send() => Ok(response),
            stall = stalled(sent) => Err(stall),
        }
    }

    /// Decides whether a response ends the request.
    async fn examine(
        &self,
        url: &str,
        path: &str,
        repeatable: bool,
        response: Response,
        attempts: &mut Attempts,
    ) -> Result<Attempt, Failure> {
        let (status, has_no_backend) = (response.status(), proxy::has_no_backend(&response));
        attempts.add_response(&response);
        if is_overload(&response) {
            return Ok(Attempt::Rejected(response));
        }
        if status == StatusCode::SERVICE_UNAVAILABLE && repeatable {
            // Each further attempt may upload a JAR.
            let is_lasting = outcome::is_lasting(&response);
            attempts.declined = Some(response);
            return Ok(Attempt::Failed(if is_lasting {
                Setback::Lasting
            } else if has_no_backend {
                Setback::Interrupted
            } else {
                Setback::Declined
            }));
        }
        if status == StatusCode::NOT_FOUND && path.starts_with(RECORDS) {
            attempts.declined.get_or_insert(response);
            return Ok(Attempt::Failed(Setback::Lasting));
        }
        if proxy::is_gateway_failure(&response) {
            let reason = format!("{}: the proxy returned {status}", url.trim_start_matches("http://"));
            attempts.add_unanswered(reason)?;
            return Ok(Attempt::Failed(Setback::Interrupted));
        }
        if status == StatusCode::UNAUTHORIZED {
            return Err(attempts.fail(self.unauthorized(url, response).await));
        }
        Ok(Attempt::Responded(response))
    }

    /// Notes an attempt that got no response. Fails if the request must not be sent again.
    fn setback(
        &self,
        url: &str,
        method: &Method,
        error: &reqwest::Error,
        attempts: &mut Attempts,
    ) -> Result<Setback, Failure> {
        let address = url.trim_start_matches("http://");
        let reason = match self.tls.failure(address, error) {
            Some(failure) if error.is_connect() || method == Method::GET => {
                attempts.add(failure);
                return Ok(Setback::Lasting);
            }
            Some(failure) => failure.to_string(),
            None => format!("{address}: {}", innermost_error(error)),
        };
        if error.is_connect() {
            attempts.add(Failure::unavailable(reason));
        } else {
            attempts.add_unanswered(reason)?;
        }
        Ok(if error.is_timeout() {
            Setback::TimedOut
        } else if error.is_connect() {
            Setback::Declined
        } else {
            Setback::Interrupted
        })
    }

    fn request(&self, method: Method, url: &str, path: &str) -> RequestBuilder {
        let mut request = self.http.request(method, format!("{url}{path}"));
        if let Some(token) = self.token.as_ref().filter(|_| protects_token(url)) {
            request = request.header(AUTHORIZATION, token);
        }
        if let Some(team) = &self.team {
            request = request.header(rest_types::TEAM_HEADER, team);
        }
        if self.staleness.is_some() {
            request = request.header(rest_types::ACCEPT_STALE_HEADER, "true");
        }
        request
    }

    fn is_first_stale(&self, response: &Response) -> bool {
        let was_current = self.staleness.as_ref().is_some_and(|staleness| staleness.age_ms().is_none());
        was_current && self.urls.len() > 1 && stale_ms(response).is_some()
    }

    /// Prefers the dispatcher at `index` from now on, and prints the warnings of its response.
    fn accept(&self, index: usize, response: Response) -> Response {
        self.first.store(index, Ordering::Relaxed);
        warnings(&response).iter().for_each(|text| eprintln!("warning: {}", show::plain(text)));
        if let Some(staleness) = &self.staleness
            && staleness.replace(stale_ms(&response)).is_none()
            && let Some(age_ms) = staleness.age_ms()
        {
            eprintln!(
                "warning: the store is unavailable; using records that are at least {} old",
                show::span(age_ms)
            );
        }
        response
    }

    /// Fails if TLS or the credential is rejected. A server that rejects a large upload may close the connection before
    /// its response can be read.
    pub(crate) async fn check_access(&self, timeout: Duration) -> Result<(), Failure> {
        if self.token.is_none() && !self.tls.is_configured() {
            return Ok(());
        }
        match self.simple(Method::GET, &format!("{RECORDS}?select=/node/"), timeout).await {
            Err(failure) if failure.is_about_access() => Err(failure),
            _ => Ok(()),
        }
    }

    /// Describes a 401, with the remedy that fits the credential that was sent.
    async fn unauthorized(&self, url: &str, response: Response) -> Failure {
        let remedy = match &self.token {
            None => {
                "set METACTL_TOKEN, or pass --token-file or --context; with single sign-on, run metactl login"
            }
            Some(_) if self.has_session => "run metactl login",
            Some(_) if protects_token(url) => {
                "an administrator can issue a new one with metactl token create; with single sign-on, run metactl login"
            }
            Some(_) => "the token was not sent, because this address does not use TLS",
        };
        let error = Reply::read(response).await.failure();
        Failure::of_http(401, format!("{}: {error}; {remedy}", without_scheme(url)))
    }

    /// Calls a route without a request body. `GET` and `DELETE` count as repeatable.
    pub(crate) async fn simple(
        &self,
        method: Method,
        path: &str,
        timeout: Duration,
    ) -> Result<Response, Failure> {
        let repeatable = method == Method::GET || method == Method::DELETE;
        self.call(method, path, repeatable, async |request| Ok(request.timeout(timeout))).await
    }
}

fn stale_ms(response: &Response) -> Option<u64> {
    response.headers().get(rest_types::STALE_HEADER)?.to_str().ok()?.parse().ok()
}

/// Returns the texts of a response's `Warning` headers.
fn warnings(response: &Response) -> Vec<String> {
    let values = response.headers().get_all(reqwest::header::WARNING).iter();
    values.filter_map(|value| warning_text(value.to_str().ok()?)).collect()
}

/// Extracts the text of `CODE AGENT "TEXT"`, and ignores anything after it.
fn warning_text(value: &str) -> Option<String> {
    let quoted = value.split_once('"')?.1;
    let (mut text, mut escaped) = (String::new(), false);
    for c in quoted.chars() {
        match c {
            _ if escaped => {
                text.push(c);
                escaped = false;
            }
            '\\' => escaped = true,
            '"' => return Some(text),
            _ => text.push(c),
        }
    }
    None
}

/// Describes the innermost cause of a failed request.
fn innermost_error(error: &reqwest::Error) -> String {
    match crate::store::innermost(error) {
        _ if error.is_timeout() => "timed out".to_owned(),
        // rustls adds a link to its own manual.
        cause if cause.contains("close_notify") => "closed the connection".to_owned(),
        cause => cause,
    }
}

#[cfg(test)]
mod tests;
