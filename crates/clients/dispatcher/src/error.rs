//! Maps errors to HTTP responses. The error class determines the status, and the message says what to do.

use flink_api::RestError;
use flink_api::path::RawPath;
use http::{HeaderName, HeaderValue, Method, StatusCode, header};
use kv_client::{KvError, RecordError};
use records::{Class, Failure, JobId, Rejection};
use rest_types::ErrorCode;
use thiserror::Error;

/// The error of a handler or reconciler.
#[derive(Debug, Error)]
pub enum ApiError {
    /// An error that already has its HTTP status and message.
    #[error(transparent)]
    Rest(#[from] RestError),
    /// A planner rejected the request.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// A call to the store failed.
    #[error(transparent)]
    Store(#[from] KvError),
    /// A record cannot be read by this binary.
    #[error(transparent)]
    Record(#[from] RecordError),
}

/// gRPC's INVALID_ARGUMENT: the store rejects this request however often it is retried.
const INVALID_ARGUMENT: i32 = 3;
const PERMISSION_DENIED: i32 = 7;
const STORE_REJECTED: &str = "the metastore has too many requests";

impl ApiError {
    /// Returns true if the error is specific to the records that a step read or tried to write, so that the step may
    /// succeed for other records. Otherwise the store failed, or this dispatcher may not write.
    pub(crate) fn is_of_its_records(&self) -> bool {
        match self {
            Self::Rejected(_) | Self::Record(_) => true,
            Self::Store(KvError::Rejected { code, .. }) => {
                matches!(*code, INVALID_ARGUMENT | PERMISSION_DENIED)
            }
            Self::Rest(_) | Self::Store(_) => false,
        }
    }
}

impl From<ApiError> for RestError {
    fn from(error: ApiError) -> Self {
        match error {
            ApiError::Rest(error) => error,
            ApiError::Rejected(rejection) => of_rejection(&rejection),
            ApiError::Store(error) => of_store(&error),
            ApiError::Record(error) => Self::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
        }
    }
}

impl axum::response::IntoResponse for ApiError {
    fn into_response(self) -> axum::response::Response {
        let error = RestError::from(self);
        // The audit log gives the reason of a denial.
        let denial = (error.status() == StatusCode::FORBIDDEN).then(|| axum::Extension(error.clone()));
        (denial, error).into_response()
    }
}

/// Converts a planner's rejection to a response. Except for 400 and 404, the message starts with the error code.
pub(crate) fn of_rejection(rejection: &Rejection) -> RestError {
    let status = StatusCode::from_u16(rejection.class.http_status()).unwrap_or(StatusCode::CONFLICT);
    let text = match rejection.class {
        Class::BadRequest | Class::NotFound => rejection.text.clone(),
        class => format!("{}: {}", class.code(), rejection.text),
    };
    let error = with_code(RestError::new(status, text), rejection.class.code());
    if status == StatusCode::SERVICE_UNAVAILABLE { retry_later(error) } else { error }
}

/// Adds the header with an error's code.
pub(crate) fn with_code(error: RestError, code: &'static str) -> RestError {
    error.with_header(HeaderName::from_static(ErrorCode::HEADER), HeaderValue::from_static(code))
}

/// True if [`with_code`] has added this code.
pub(crate) fn has_code(error: &RestError, code: ErrorCode) -> bool {
    error.header(ErrorCode::HEADER).is_some_and(|found| found == code.code())
}

/// Maps the failure of an ownership check to 403.
pub(crate) fn not_owner(rejection: Rejection) -> ApiError {
    match rejection.class {
        Class::WrongState => RestError::new(StatusCode::FORBIDDEN, rejection.text).into(),
        _ => rejection.into(),
    }
}

/// Returns the 403 for an object of a private team that the user is not in.
pub(crate) fn private_object(description: &str) -> RestError {
    let text =
        format!("{description} belongs to a private team: using it requires the role viewer in that team");
    RestError::new(StatusCode::FORBIDDEN, text)
}

/// Converts the error of a read, or of a write that was certainly not applied.
pub(crate) fn of_store(error: &KvError) -> RestError {
    match error {
        // Without the code of `overloaded`, because an earlier step of the request may have been applied.
        _ if error.is_overload() => unavailable(format!("overloaded: {STORE_REJECTED}; try again later")),
        KvError::NotSent(reason) | KvError::Unknown(reason) => unavailable(format!(
            "the metastore is unavailable ({reason}); check with metactl endpoint health that a majority of \
             its replicas is running, and try again"
        )),
        // A 500 would tell the client that the outcome is unknown.
        KvError::Rejected { message, .. } if *message == kv_types::Rejection::NoSpace.to_string() => {
            let text = format!(
                "the metastore is full, and has rejected the write ({message}); see metactl alarm list, and free space \
                 on the replicas' disks or raise their quota"
            );
            RestError::new(StatusCode::INSUFFICIENT_STORAGE, text)
        }
        KvError::Rejected { .. } | KvError::Compacted { .. } => {
            RestError::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
        }
    }
}

/// Converts the error of a write whose outcome may be unknown. `status_route` is the request that reveals the outcome.
pub(crate) fn outcome_unknown(error: &KvError, status_route: &str) -> RestError {
    match error {
        KvError::Unknown(_) => unavailable(format!(
            "no response from the metastore; the request may have been accepted; check {status_route}"
        )),
        _ => of_store(error),
    }
}

/// Adds a `Retry-After` header of one second.
pub(crate) fn retry_later(error: RestError) -> RestError {
    error.with_header(header::RETRY_AFTER, HeaderValue::from_static("1"))
}

/// Returns the 503 for an upload while no node is alive.
pub(crate) fn no_live_node() -> RestError {
    let text = "no node is alive; start a node, or set jobmanager.jobmaster.single.enable = false";
    with_code(unavailable(text), Class::NoLiveNode.code())
}

/// Converts the failure of a planned transaction. `status_route` is the request that reveals an unknown outcome.
pub(crate) fn of_failure(failure: Failure, status_route: &str) -> ApiError {
    match failure {
        Failure::Rejected(rejection) => rejection.into(),
        Failure::Store(error) => outcome_unknown(&error, status_route).into(),
        error @ Failure::Contended => {
            RestError::new(StatusCode::SERVICE_UNAVAILABLE, format!("{error}; try again")).into()
        }
    }
}

/// Like [`of_failure`], for a transaction that is the only effect of its request. If an overloaded store rejects it, the
/// client may repeat even a request that is not idempotent.
pub(crate) fn of_failed_sole_write(failure: Failure, status_route: &str) -> ApiError {
    match failure {
        Failure::Store(error) if error.is_overload() => overloaded(STORE_REJECTED).into(),
        failure => of_failure(failure, status_route),
    }
}

/// Returns the 501 for a route that only a Flink cluster can serve.
pub(crate) fn needs_flink(method: &Method, raw: &RawPath) -> RestError {
    let text = format!(
        "{method} {} needs a Flink cluster: this dispatcher has none; set engine.flink.rest to forward such \
         requests",
        raw.0
    );
    RestError::new(StatusCode::NOT_IMPLEMENTED, text)
}

/// Returns a 400 response.
pub(crate) fn bad_request(text: impl AsRef<str>) -> RestError {
    RestError::new(StatusCode::BAD_REQUEST, text)
}

/// Returns a 503 response that asks the client to retry.
pub(crate) fn unavailable(text: impl AsRef<str>) -> RestError {
    retry_later(RestError::new(StatusCode::SERVICE_UNAVAILABLE, text))
}

/// Returns the rejection of a request for lack of capacity. The status is 503, because Flink's client and earlier
/// releases of `metactl` do not retry a 429.
pub(crate) fn overloaded(cause: &str) -> RestError {
    let text = format!("overloaded: {cause}; nothing was applied, so try again later");
    with_code(unavailable(text), ErrorCode::Overloaded.code())
}

/// Returns the 404 response of this API's own job routes. Flink's routes use Flink's wording.
pub(crate) fn no_job(id: &JobId) -> RestError {
    RestError::new(StatusCode::NOT_FOUND, format!("there is no job {id}"))
}

/// The error for a private team's code on the session cluster, whose logs every submitter reads.
pub(crate) fn no_session_cluster() -> RestError {
    bad_request(
        "a private team cannot use the shared session cluster: set mode application, or engine process",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overloaded_store_promises_no_effect_only_for_the_rejected_only_write() {
        let reason = "10.0.0.1:2379: etcdserver: too many requests";
        let rejected = || Failure::Store(KvError::NotSent(reason.into()));
        for (error, has_no_effect) in [
            (of_failed_sole_write(rejected(), "GET /jobs"), true),
            (of_failure(rejected(), "GET /jobs"), false),
            (of_failed_sole_write(Failure::Store(KvError::Unknown(reason.into())), "GET /jobs"), false),
        ] {
            let error = RestError::from(error);
            assert_eq!(has_code(&error, ErrorCode::Overloaded), has_no_effect, "{error}");
            assert!(
                error.header("retry-after").is_some() && !error.to_string().contains("replicas"),
                "{error}"
            );
        }
    }
}
