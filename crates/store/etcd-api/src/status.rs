//! Maps rejections to gRPC statuses, and classifies the statuses that a client receives.
//!
//! Codes and texts must equal etcd's exactly, because clients compare them.

use std::error::Error;

use kv_types::{AuthRejection, Rejection, Revision};
use tonic::metadata::MetadataValue;
use tonic::{Code, ConnectError, Status};

use crate::convert::WireError;

/// The cluster has no leader. The request was not executed.
pub const NO_LEADER: &str = "etcdserver: no leader";
/// The replica is overloaded. The request was not executed.
pub const TOO_MANY_REQUESTS: &str = "etcdserver: too many requests";
/// The request timed out. A write may have been applied.
pub const REQUEST_TIMED_OUT: &str = "etcdserver: request timed out";
/// The replica is shutting down.
pub const SERVER_STOPPED: &str = "etcdserver: server stopped";
/// The client's own deadline passed.
pub const DEADLINE_EXCEEDED: &str = "context deadline exceeded";
/// A learner serves only serializable reads.
pub const NOT_FOR_LEARNER: &str = "etcdserver: rpc not supported for learner";
/// The replicas' states differ. No requests are served until an operator clears the alarm.
pub const CORRUPT: &str = "etcdserver: corrupt cluster";
/// The replica has not caught up since it started. The request was not executed.
pub const NOT_SERVING: &str = "metastore: the replica is still catching up";

/// A secured cluster received a request without a credential.
pub const NO_CREDENTIAL: &str = "metastore: this cluster is secured: present a client certificate";

/// The gRPC metadata key that carries the caller's token.
pub const TOKEN: &str = "token";

/// The trailer that carries the compact revision with a "has been compacted" error.
pub(crate) const COMPACT_REVISION_HEADER: &str = "metastore-compact-revision";

/// Returns the gRPC status for a rejection.
pub fn rejection_to_status(rejection: &Rejection) -> Status {
    let code = match rejection {
        Rejection::EmptyKey
        | Rejection::KeyNotFound
        | Rejection::ValueProvided
        | Rejection::LeaseProvided
        | Rejection::TooManyOps
        | Rejection::DuplicateKey
        | Rejection::InvalidSortOption
        | Rejection::RequestTooLarge => Code::InvalidArgument,
        Rejection::Compacted { .. } | Rejection::FutureRevision | Rejection::LeaseTtlTooLarge => {
            Code::OutOfRange
        }
        Rejection::NoSpace => Code::ResourceExhausted,
        Rejection::LeaseNotFound => Code::NotFound,
        Rejection::LeaseExists | Rejection::NotReadOnly | Rejection::OtherCluster => Code::FailedPrecondition,
        Rejection::OriginRetired | Rejection::BelowLowWater => Code::Unavailable,
        Rejection::Auth(rejection) => auth_code(*rejection),
    };
    let mut status = Status::new(code, rejection.to_string());
    if let Rejection::Compacted { compact_revision } = rejection {
        status.metadata_mut().insert(COMPACT_REVISION_HEADER, MetadataValue::from(*compact_revision));
    }
    status
}

fn auth_code(rejection: AuthRejection) -> Code {
    match rejection {
        AuthRejection::NoUser
        | AuthRejection::Failed
        | AuthRejection::EmptyRole
        | AuthRejection::RootIsNeeded
        | AuthRejection::PermissionNotGiven => Code::InvalidArgument,
        AuthRejection::InvalidToken => Code::Unauthenticated,
        AuthRejection::Denied => Code::PermissionDenied,
        AuthRejection::NoPassword => Code::Unknown,
        AuthRejection::NotEnabled
        | AuthRejection::NoRootUser
        | AuthRejection::NoRootRole
        | AuthRejection::UserExists
        | AuthRejection::UserNotFound
        | AuthRejection::RoleExists
        | AuthRejection::RoleNotFound
        | AuthRejection::RoleNotGranted
        | AuthRejection::PermissionNotGranted => Code::FailedPrecondition,
    }
}

impl From<WireError> for Status {
    fn from(error: WireError) -> Self {
        match error {
            WireError::Rejected(rejection) => rejection_to_status(&rejection),
            WireError::UnknownEnum { .. } => Self::invalid_argument(error.to_string()),
            WireError::NotSupported(_) => Self::unimplemented(error.to_string()),
        }
    }
}

/// What a failed call implies about the request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ErrorClass {
    /// The store rejected the request and changed nothing.
    Rejected {
        /// The gRPC status code.
        code: i32,
        /// The store's error message.
        message: String,
    },
    /// The requested revision has been compacted.
    Compacted {
        /// The compact revision; 0 if the server did not report it.
        compact_revision: Revision,
    },
    /// The request was not executed, so it is safe to retry on any replica.
    NotSent(String),
    /// The outcome is unknown: a write may have been applied.
    Unknown(String),
}

/// Classifies a status that a client received. A status that does not prove that the request had no effect is
/// [`ErrorClass::Unknown`].
pub fn classify(status: &Status) -> ErrorClass {
    let message = status.message().to_owned();
    if is_connect_error(status) {
        return ErrorClass::NotSent(message);
    }
    let compacted = "required revision has been compacted";
    match status.code() {
        Code::OutOfRange if message.contains(compacted) => {
            ErrorClass::Compacted { compact_revision: compact_revision(status) }
        }
        // The response exceeded this client's size limit, so the request was executed.
        Code::OutOfRange if message.contains("decoded message length") => ErrorClass::Unknown(message),
        Code::Unavailable if [NO_LEADER, NOT_SERVING].contains(&message.as_str()) => {
            ErrorClass::NotSent(message)
        }
        Code::ResourceExhausted if message == TOO_MANY_REQUESTS => ErrorClass::NotSent(message),
        Code::FailedPrecondition if message == NOT_FOR_LEARNER => ErrorClass::NotSent(message),
        code @ (Code::InvalidArgument
        | Code::NotFound
        | Code::AlreadyExists
        | Code::FailedPrecondition
        | Code::OutOfRange
        | Code::ResourceExhausted
        | Code::PermissionDenied
        | Code::Unauthenticated
        | Code::Unimplemented) => ErrorClass::Rejected { code: code as i32, message },
        Code::Ok
        | Code::Cancelled
        | Code::Unknown
        | Code::DeadlineExceeded
        | Code::Aborted
        | Code::Internal
        | Code::Unavailable
        | Code::DataLoss => ErrorClass::Unknown(message),
    }
}

/// True if no connection could be made for the request.
fn is_connect_error(status: &Status) -> bool {
    let mut next = status.source();
    while let Some(error) = next {
        if error.is::<ConnectError>() {
            return true;
        }
        next = error.source();
    }
    false
}

fn compact_revision(status: &Status) -> Revision {
    let value = status.metadata().get(COMPACT_REVISION_HEADER);
    value.and_then(|v| v.to_str().ok()).and_then(|v| v.parse().ok()).unwrap_or(0)
}

/// Returns why a member cannot serve, from the `errors` of its status. Alarms concern the whole cluster, and so does a
/// missing leader unless the cluster serves reads.
pub fn member_problem(errors: &[String], cluster_serves: bool) -> Option<String> {
    let is_general = |error: &str| !cluster_serves && [NO_LEADER, NOT_SERVING].contains(&error);
    let still_serves = |error: &str| error.starts_with("memberID:") || error.starts_with(DAMAGED);
    let own = errors.iter().filter(|error| !still_serves(error) && !is_general(error));
    let texts: Vec<_> = own.map(|error| error.trim_start_matches("metastore: ")).collect();
    (!texts.is_empty()).then(|| texts.join("; "))
}

/// The metadata of a status response that lists the kinds of requests that an overloaded replica is rejecting.
pub const OVERLOADED_HEADER: &str = "metastore-overloaded";

/// Starts the error of a status response that describes unrepaired damage.
pub const DAMAGED: &str = "metastore: damaged records on disk: ";

/// Returns the unrepaired damage that the errors of a member's status describe.
pub fn member_damage(errors: &[String]) -> Option<String> {
    errors.iter().find_map(|error| error.strip_prefix(DAMAGED)).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_have_etcds_codes() {
        let cases = [
            (Rejection::EmptyKey, 3, "etcdserver: key is not provided"),
            (Rejection::TooManyOps, 3, "etcdserver: too many operations in txn request"),
            (Rejection::NoSpace, 8, "etcdserver: mvcc: database space exceeded"),
            (Rejection::LeaseNotFound, 5, "etcdserver: requested lease not found"),
            (Rejection::LeaseExists, 9, "etcdserver: lease already exists"),
            (Rejection::LeaseTtlTooLarge, 11, "etcdserver: too large lease TTL"),
            (Rejection::FutureRevision, 11, "etcdserver: mvcc: required revision is a future revision"),
        ];
        for (rejection, code, text) in cases {
            let status = rejection_to_status(&rejection);
            assert_eq!((status.code() as i32, status.message()), (code, text));
            let class = ErrorClass::Rejected { code, message: text.to_owned() };
            assert_eq!(classify(&status), class);
        }
    }

    #[test]
    fn the_compact_revision_travels_beside_the_text() {
        let status = rejection_to_status(&Rejection::Compacted { compact_revision: 42 });
        assert_eq!(status.code(), Code::OutOfRange);
        assert_eq!(classify(&status), ErrorClass::Compacted { compact_revision: 42 });
    }

    #[test]
    fn what_is_not_proven_harmless_is_unknown() {
        let unknown = [
            Status::unavailable(REQUEST_TIMED_OUT),
            Status::unavailable("connection reset"),
            Status::deadline_exceeded(DEADLINE_EXCEEDED),
            Status::internal("x"),
            Status::cancelled("x"),
        ];
        for status in unknown {
            assert!(matches!(classify(&status), ErrorClass::Unknown(_)), "{status:?}");
        }
        for status in [Status::unavailable(NO_LEADER), Status::resource_exhausted(TOO_MANY_REQUESTS)] {
            assert!(matches!(classify(&status), ErrorClass::NotSent(_)), "{status:?}");
        }
    }
}
