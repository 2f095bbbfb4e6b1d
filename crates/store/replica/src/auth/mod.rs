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

use std::error::Error as _;
use std::sync::Arc;

use etcd_api::status::rejection_to_status;
use kv_types::{AuthRejection, Rejection};
use tonic::Status;

/// Returns etcd's status for an authentication or authorization error.
pub(crate) fn auth_error(rejection: AuthRejection) -> Status {
    let rejection = Rejection::Auth(rejection);
    let mut status = rejection_to_status(&rejection);
    status.set_source(Arc::new(rejection));
    status
}

/// Returns the rejection from which [`auth_error`] made `status`. Its code is ambiguous, as in etcd.
pub(crate) fn rejection_of(status: &Status) -> Option<AuthRejection> {
    if let Rejection::Auth(rejection) = status.source()?.downcast_ref()? { Some(*rejection) } else { None }
}
