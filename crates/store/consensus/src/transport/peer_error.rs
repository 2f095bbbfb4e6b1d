//! Decodes the errors that a peer reports.
//!
//! The wire format has only a text. Its prefix serves as the error code, so the prefixes must not change.

use std::io;

use kv_types::Revision;

/// Prefix of the failure of a checkpoint transfer if the receiver is at fault, for example because its disk is full.
pub(crate) const CANNOT_STORE: &str = "cannot store the checkpoint: ";
/// Prefix of the rejection of a hello that names another cluster. The peer's own cluster name follows, in quotes.
pub(crate) const OTHER_CLUSTER: &str = "this replica belongs to cluster ";
/// Prefix of the rejection of a revoked certificate whose holder belongs to another cluster. A revision follows.
pub(crate) const REPLACED: &str =
    "the certificate is revoked, and this replica belongs to another cluster, which has reached revision ";
/// The rejection of a revoked certificate whose holder is no longer a member of the peer's cluster.
pub(crate) const REMOVED: &str = "the certificate is revoked, and its holder is not a member";

/// An error that a peer reported. It is the payload of an [`io::Error`].
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) enum PeerError {
    CannotStore(String),
    /// The text, and the name of the peer's cluster.
    OtherCluster(String, String),
    /// The text, and a revision that the peer's cluster has reached.
    Replaced(String, Revision),
    Removed(String),
    Other(String),
}

impl PeerError {
    pub(crate) fn decode(reason: String, kind: io::ErrorKind) -> io::Error {
        if let Some(revision) = reason.strip_prefix(REPLACED).and_then(|rest| rest.parse().ok()) {
            return io::Error::new(kind, Self::Replaced(reason, revision));
        }
        let error = match cluster_name(&reason) {
            Some(name) => Self::OtherCluster(reason, name),
            None if reason.starts_with(CANNOT_STORE) => Self::CannotStore(reason),
            None if reason.starts_with(REMOVED) => Self::Removed(reason),
            None => Self::Other(reason),
        };
        io::Error::new(kind, error)
    }

    pub(crate) fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

/// A peer that belongs to another cluster, and has revoked this replica's certificate.
#[derive(Debug, Clone)]
pub(crate) struct Rival {
    pub(crate) addr: String,
    /// A revision that its cluster has reached.
    pub(crate) revision: Revision,
}

/// Returns the cluster name after [`OTHER_CLUSTER`], unless it has escapes.
fn cluster_name(reason: &str) -> Option<String> {
    let rest = reason.strip_prefix(OTHER_CLUSTER)?;
    let name = rest.split('"').nth(1)?;
    rest.starts_with(&format!("{name:?}, not ")).then(|| name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_prefixes_are_frozen() {
        let decode = |reason: &str| PeerError::decode(reason.to_owned(), io::ErrorKind::Other);
        let full = decode("cannot store the checkpoint: no space");
        assert!(matches!(PeerError::of(&full), Some(PeerError::CannotStore(_))));
        assert_eq!(full.to_string(), "cannot store the checkpoint: no space");
        let other = decode(r#"this replica belongs to cluster "blue", not "green""#);
        assert!(matches!(PeerError::of(&other), Some(PeerError::OtherCluster(_, name)) if name == "blue"));
        for reason in ["starting", r#"this replica belongs to cluster "a\"b", not "green""#] {
            assert!(matches!(PeerError::of(&decode(reason)), Some(PeerError::Other(_))), "{reason}");
        }
    }
}
