//! Remembers whether an attempt of a request may have been applied.
//!
//! From then on, the request succeeds or fails with an unknown outcome, whatever the later attempts get. A deletion that then
//! finds nothing has succeeded.

use records::Class;
use reqwest::{Method, Response, StatusCode};
use rest_types::ErrorCode;

use super::{proxy, retries::is_overload};
use crate::exit::Failure;

/// The routes that change nothing, although they take a POST.
const READ_ONLY_POSTS: [&str; 2] = ["/records/ranges", "/run-preview"];

/// What a request that may have been applied attaches to its last response.
#[derive(Clone)]
pub(super) struct MayBeApplied {
    is_repeatable: bool,
    is_deletion: bool,
    request_id: Option<String>,
}

impl MayBeApplied {
    pub(super) fn of(response: &Response) -> Option<Self> {
        response.extensions().get().cloned()
    }

    /// Marks a failure as an unknown outcome, with the way to repeat the command.
    pub(super) fn mark(&self, failure: Failure) -> Failure {
        let failure = failure.with_unknown_outcome();
        match &self.request_id {
            Some(id) => failure.safe_to_repeat().repeated_with("--request-id", id),
            None if self.is_repeatable => failure.safe_to_repeat(),
            None => failure,
        }
    }
}

/// True if a deletion has found nothing, after an attempt that may have deleted the object.
pub(super) fn has_deleted_before(response: &Response) -> bool {
    MayBeApplied::of(response).is_some_and(|request| request.is_deletion) && finds_nothing(response)
}

/// Returns the value of `--request-id`, without the digest of the change that follows it in a request.
pub(crate) fn key_of(request_id: &str) -> String {
    request_id.rsplit_once('.').map_or(request_id, |(key, _)| key).to_owned()
}

fn finds_nothing(response: &Response) -> bool {
    let is_missing = response.status() == StatusCode::NOT_FOUND && proxy::describe(response).is_none();
    is_missing || error_code(response) == Some(ErrorCode::NoSuchJar.code())
}

fn error_code(response: &Response) -> Option<&str> {
    response.headers().get(ErrorCode::HEADER)?.to_str().ok()
}

/// A server error with a code is a verdict, except for the two codes that say otherwise.
fn leaves_outcome_open(response: &Response) -> bool {
    match error_code(response) {
        Some(code) => ["UNKNOWN", ErrorCode::CoordinatorLost.code()].contains(&code),
        None => {
            let is_failure = matches!(response.status().as_u16(), 500 | 502..=504);
            is_failure && !proxy::has_no_backend(response)
        }
    }
}

/// Every attempt of an invalid request gets the same verdict.
fn is_invalid(response: &Response) -> bool {
    matches!(response.status().as_u16(), 400 | 413 | 415 | 422) && !finds_nothing(response)
}

/// What the failed attempts of one request have left.
pub(super) struct Attempts {
    /// `None` if the request changes nothing.
    write: Option<MayBeApplied>,
    is_repeatable: bool,
    /// The different errors of the attempts that got no response.
    failures: Vec<Failure>,
    may_be_applied: bool,
    has_lost_response: bool,
    /// The response to return if no other comes.
    pub declined: Option<Response>,
}

impl Attempts {
    pub(super) fn new(method: &Method, path: &str, is_repeatable: bool) -> Self {
        let (route, query) = path.split_once('?').unwrap_or((path, ""));
        let parameter = |name| query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
        let only_reads =
            method == Method::GET || READ_ONLY_POSTS.contains(&route) || parameter("dry-run") == Some("true");
        let (is_deletion, request_id) = (method == Method::DELETE, parameter("request-id").map(key_of));
        let write = (!only_reads).then_some(MayBeApplied { is_repeatable, is_deletion, request_id });
        Self {
            write,
            is_repeatable,
            failures: Vec::new(),
            may_be_applied: false,
            has_lost_response: false,
            declined: None,
        }
    }

    pub(super) fn add(&mut self, failure: Failure) {
        if self.failures.iter().all(|earlier| earlier.to_string() != failure.to_string()) {
            self.failures.push(failure);
        }
    }

    /// Notes an attempt that was sent and got no response. Fails if the request must not be sent again.
    pub(super) fn add_unanswered(&mut self, reason: String) -> Result<(), Failure> {
        if !self.is_repeatable {
            return Err(Failure::unknown(reason));
        }
        (self.may_be_applied, self.has_lost_response) = (true, true);
        self.add(Failure::unavailable(reason));
        Ok(())
    }

    /// Notes a response, before it is examined.
    pub(super) fn add_response(&mut self, response: &Response) {
        self.may_be_applied |= response.status().is_success() || leaves_outcome_open(response);
    }

    /// Returns the last response of the request.
    pub(super) fn conclude(&self, mut response: Response) -> Response {
        if let Some(write) = self.write.clone().filter(|_| self.may_be_applied && !is_invalid(&response)) {
            response.extensions_mut().insert(write);
        }
        response
    }

    /// Returns the failure that ends the request.
    pub(super) fn fail(&self, failure: Failure) -> Failure {
        match &self.write {
            Some(write) if self.may_be_applied => write.mark(failure),
            _ => failure,
        }
    }

    /// Ends a request whose attempts are used up.
    pub(super) fn give_up(mut self) -> Result<Response, Failure> {
        match self.declined.take() {
            // Its text would say that nothing was applied.
            Some(response) if is_overload(&response) && self.may_be_applied && self.write.is_some() => {
                Err(self.fail(Failure::unavailable("the cluster is overloaded")))
            }
            Some(response) if !self.has_lost_response => Ok(self.conclude(response)),
            _ => Err(self.fail(Failure::of_all("no dispatcher responds: ", &self.failures))),
        }
    }
}

/// True for a 503 that every other dispatcher would return too.
pub(super) fn is_lasting(response: &Response) -> bool {
    [Class::NoLiveNode, Class::Frozen].iter().any(|class| error_code(response) == Some(class.code()))
}
