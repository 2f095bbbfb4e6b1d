//! Describes how a process protects its ports, for `metactl cluster status`.

use serde::{Deserialize, Serialize};

use crate::stored::UnknownFields;

/// How a process protects its ports. Dispatchers and nodes keep it in their record; a replica sends it with its
/// status. The default describes a process without TLS.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SecurityStatus {
    /// The value of `security.enable`.
    pub secured: bool,
    /// The value of `tls.mode`; `None` or `off` without TLS.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<String>,
    /// For a replica, whether its peer port accepts only verified certificates.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub peer_auth: bool,
    /// The value of `security.node-identity`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub node_identity: bool,
    /// When the certificate in service expires, in seconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_expires: Option<i64>,
    /// When the CA of that certificate expires, in seconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_expires: Option<i64>,
    /// The fingerprints of the certificate, the CAs and the revocations in service. All are empty during a reload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loaded: Option<[String; 3]>,
    /// For a replica, the replaced replicas that have connected to it in the last ten minutes, as `NAME on HOST`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub replaced_hosts: Vec<String>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

impl SecurityStatus {
    pub(in crate::record) fn has_nothing_to_store(&self) -> bool {
        *self == Self::default() && self.extra.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use kv_client::record::from_bytes;

    use super::*;
    use crate::record::Node;

    #[test]
    fn the_stored_form_is_read_and_written() {
        let stored: Node = from_bytes(include_bytes!("../../../testdata/node-with-security.json")).unwrap();
        let (status, mut node) = (stored.security.clone(), stored.clone());
        assert!(status.secured && status.certificate_expires == Some(1_830_000_000));
        node.security = SecurityStatus::default();
        assert!(serde_json::json!(node).get("security").is_none());
        node.security = status;
        assert_eq!(node, stored);
    }
}
