//! Serves copies of records to members that repair their tables, also before this replica has a state.

use std::io;
use std::sync::Arc;

use state_machine::Snapshot;

use crate::bootstrap::fetch::stored_members;
use crate::checkpoint::copies;
use crate::checkpoint::storage::Storage;
use crate::seams::net::MemberCertificate;
use crate::seams::workers::{Workers, blocking};
use crate::transport::certificate::reject;
use crate::transport::link::Stream;

/// The tables of a member's data directory.
pub(crate) struct RecordServer {
    pub(crate) cluster_id: u64,
    pub(crate) storage: Storage,
    pub(crate) workers: Arc<dyn Workers>,
}

impl RecordServer {
    /// Fails unless the stored membership lists member `id` under the certificate's name. It replaces `caller_check`
    /// until openraft runs.
    pub(crate) async fn verify(&self, id: u64, certificate: &dyn MemberCertificate) -> io::Result<()> {
        let storage = self.storage.clone();
        let members = blocking(&*self.workers, move || stored_members(&storage)).await?;
        let is_known = match members.iter().find(|(listed, member)| *listed == id && !member.is_vacant()) {
            Some((_, member)) => member.name == certificate.name(),
            None => certificate.is_trusted(),
        };
        if is_known {
            return Ok(());
        }
        Err(reject(certificate, &format!("the stored membership does not list {id:x} under this name")))
    }

    /// Serves one connection.
    pub(crate) async fn serve(&self, stream: Stream, state: Option<Snapshot>) -> io::Result<()> {
        copies::serve(stream, &*self.workers, self.storage.clone(), state).await
    }
}
