//! Identifies the callers of the client port and decides what they may do.

pub(crate) mod audit;
pub(crate) mod caller;
mod expiring;
pub(crate) mod login_limit;
pub(crate) mod need;
pub(crate) mod options;
pub(crate) mod passwords;
pub(crate) mod policy;
pub(crate) mod roles;
pub(crate) mod tokens;

use meta_api::status::refusal_to_status;
use meta_types::{AuthRejection, Rejection};
use tonic::Status;

/// Returns etcd's status for an authentication or authorization error.
pub(crate) fn auth_error(rejection: AuthRejection) -> Status {
    refusal_to_status(&Rejection::Auth(rejection))
}
