//! Reads a request's deadline and its require-leader flag, and maps consensus errors to gRPC statuses.

use std::time::Duration;

use consensus::{NotSent, ProposeError, ReadError};
use etcd_api::status::{
    DEADLINE_EXCEEDED, NO_LEADER, REQUEST_TIMED_OUT, SERVER_STOPPED, TOO_MANY_REQUESTS, rejection_to_status,
};
use http::HeaderName;
use kv_types::Rejection;
use tonic::Status;
use tonic::metadata::MetadataMap;

// Static, because a header name that is given as a string is parsed on every lookup.
static TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
static HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");

/// The upper limit on a call's deadline. It matches etcd's default: 5 s plus two election timeouts.
pub(crate) const SERVER_TIMEOUT: Duration = Duration::from_secs(7);

/// The time limit of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Deadline {
    /// The time that remains when the call arrives.
    pub timeout: Duration,
    /// True if the client set the limit, false if it is the server's.
    pub is_from_client: bool,
}

impl Deadline {
    /// The deadline of a call whose client sets none.
    pub(crate) const SERVER: Self = Self { timeout: SERVER_TIMEOUT, is_from_client: false };

    /// Uses `grpc-timeout` if it is shorter than the server's timeout. Ignores a malformed value.
    pub(crate) fn of(metadata: &MetadataMap) -> Self {
        match client_timeout(metadata) {
            Some(timeout) if timeout < SERVER_TIMEOUT => Self { timeout, is_from_client: true },
            _ => Self::SERVER,
        }
    }

    /// Returns the status of a proposal that was not sent or whose outcome is unknown.
    pub(crate) fn propose_error(&self, error: &ProposeError) -> Status {
        match error {
            ProposeError::Unknown => outcome_unknown(),
            ProposeError::NotSent(NotSent::NoLeader) => Status::unavailable(NO_LEADER),
            ProposeError::NotSent(NotSent::Overloaded) => Status::resource_exhausted(TOO_MANY_REQUESTS),
            ProposeError::NotSent(NotSent::TooLarge) => rejection_to_status(&Rejection::RequestTooLarge),
            ProposeError::Stopped => Status::unavailable(SERVER_STOPPED),
        }
    }

    /// Returns the status of a linearizable read whose read index failed.
    pub(crate) fn read_error(&self, error: ReadError) -> Status {
        match error {
            ReadError::Timeout => self.expired(),
            ReadError::Stopped => Status::unavailable(SERVER_STOPPED),
        }
    }

    /// Returns the status of a request that timed out without having any effect.
    pub(crate) fn expired(&self) -> Status {
        if self.is_from_client {
            Status::deadline_exceeded(DEADLINE_EXCEEDED)
        } else {
            Status::unavailable(REQUEST_TIMED_OUT)
        }
    }
}

/// Returns the status of a write whose outcome is unknown. It is never `DEADLINE_EXCEEDED` or `CANCELLED`: while a call
/// has time left, etcd's Go client treats both as its own errors and retries, which could apply the write twice.
pub(crate) fn outcome_unknown() -> Status {
    Status::unavailable(REQUEST_TIMED_OUT)
}

/// Returns the client's `grpc-timeout`, without the server's upper limit.
pub(crate) fn client_timeout(metadata: &MetadataMap) -> Option<Duration> {
    metadata.as_ref().get(&TIMEOUT).and_then(|value| parse_timeout(value.to_str().ok()?))
}

/// True if the client sent `hasleader: true`, which asks for an immediate error while there is no leader.
pub(crate) fn requires_leader(metadata: &MetadataMap) -> bool {
    metadata.as_ref().get(&HAS_LEADER).is_some_and(|value| value == "true")
}

/// Parses a `grpc-timeout` value: at most eight digits and a unit.
pub(crate) fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > 8 {
        return None;
    }
    let number: u64 = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(number * 3600),
        "M" => Duration::from_secs(number * 60),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_read_as_grpc_writes_them() {
        for (text, timeout) in [
            ("5S", Some(Duration::from_secs(5))),
            ("1500m", Some(Duration::from_millis(1500))),
            ("99999999u", Some(Duration::from_micros(99_999_999))),
            ("1H", Some(Duration::from_secs(3600))),
            ("", None),
            ("S", None),
            ("5", None),
            ("-5S", None),
            ("123456789S", None),
            ("5é", None),
        ] {
            assert_eq!(parse_timeout(text), timeout, "{text:?}");
        }
    }

    #[test]
    fn only_what_certainly_was_not_carried_out_is_safe_to_send_again() {
        use etcd_api::status::{ErrorClass, classify};
        let unknown = |status: Status| matches!(classify(&status), ErrorClass::Unknown(_));
        let not_sent = |status: Status| matches!(classify(&status), ErrorClass::NotSent(_));
        for deadline in [Deadline::SERVER, Deadline { is_from_client: true, ..Deadline::SERVER }] {
            let outcome_unknown = deadline.propose_error(&ProposeError::Unknown);
            assert_eq!(
                outcome_unknown.code(),
                tonic::Code::Unavailable,
                "etcd's Go client sends no other again"
            );
            assert!(unknown(outcome_unknown));
            assert!(unknown(deadline.propose_error(&ProposeError::Stopped)));
            assert!(not_sent(deadline.propose_error(&ProposeError::NotSent(NotSent::NoLeader))));
            assert!(not_sent(deadline.propose_error(&ProposeError::NotSent(NotSent::Overloaded))));
        }
        let status = Deadline::SERVER.propose_error(&ProposeError::Unknown);
        assert_eq!(
            (status.code(), status.message()),
            (tonic::Code::Unavailable, "etcdserver: request timed out")
        );
    }

    #[test]
    fn the_clients_deadline_counts_if_it_is_the_shorter() {
        let mut metadata = MetadataMap::new();
        assert_eq!(Deadline::of(&metadata), Deadline::SERVER);
        metadata.insert("grpc-timeout", "100m".parse().unwrap());
        let deadline = Deadline::of(&metadata);
        assert_eq!(deadline, Deadline { timeout: Duration::from_millis(100), is_from_client: true });
        assert_eq!(deadline.expired().code(), tonic::Code::DeadlineExceeded);
        metadata.insert("grpc-timeout", "1H".parse().unwrap());
        assert_eq!(Deadline::of(&metadata), Deadline::SERVER);
        assert_eq!(Deadline::SERVER.expired().message(), "etcdserver: request timed out");
    }
}
