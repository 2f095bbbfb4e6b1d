//! Identifies this process's registration in the store.

use meta_types::LeaseId;
use records::record::NodeRef;
use tokio_util::sync::CancellationToken;

/// Who this boot is in the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Session {
    /// Name and incarnation.
    pub me: NodeRef,
    /// The lease that the registration, owner keys and uses hang on.
    pub lease: LeaseId,
}

/// A session while it lasts.
#[derive(Debug, Clone)]
pub struct ActiveSession {
    /// Who.
    pub session: Session,
    /// Cancelled when the registration is gone.
    pub lost: CancellationToken,
}

impl std::ops::Deref for ActiveSession {
    type Target = Session;

    fn deref(&self) -> &Session {
        &self.session
    }
}
