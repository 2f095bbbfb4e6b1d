//! Decides whether a store that is not secured serves another account of its host. See [`server_runtime::accounts`].

use connections::Stranger;
use etcd_api::status::rejection_to_status;
use kv_types::{KeyRange, RangeRequest};
use serde::Deserialize;
use server_runtime::accounts::{self, NotAdmitted};
use server_runtime::audit::Audit;
use tonic::Status;

use super::Context;
use crate::auth::caller::Caller;
use crate::rpc::deadline::Deadline;

/// The prefix of the registrations of dispatchers and nodes.
const REGISTRATIONS: &str = "/node/";

/// The field of a registration that lists the uids of the process and of its jobs.
#[derive(Deserialize)]
struct Registration {
    accounts: Vec<u32>,
}

impl Context {
    /// Admits a request of another account, and audits a denial.
    pub(crate) async fn admit_stranger(&self, stranger: &Stranger, request: Audit<'_>) -> Result<(), Status> {
        // After a restart, the state may not show yet that authentication is enabled.
        self.serving(&Deadline::SERVER).await?;
        // The request then needs a store user, whatever its account.
        if self.core.read().auth().is_enabled() {
            return Ok(());
        }
        let accounts = async {
            // This replica may not have applied the registration of a node that has just started a job.
            self.read_index(&Deadline::SERVER).await?;
            self.registered_accounts().await
        };
        let accounts = async { accounts.await.map_err(|status| status.message().to_owned()) };
        accounts::admit(stranger, request, accounts).await.map_err(|rejection| match rejection {
            NotAdmitted::Denied(reason) => Status::permission_denied(format!("metastore: {reason}")),
            NotAdmitted::Unavailable(reason) => Status::unavailable(format!("metastore: {reason}")),
        })
    }

    async fn registered_accounts(&self) -> Result<Vec<u32>, Status> {
        let request = RangeRequest { range: KeyRange::prefix(REGISTRATIONS), ..RangeRequest::default() };
        let snapshot = self.core.read().snapshot();
        let lookup = snapshot.lookup(&request).map_err(|rejection| rejection_to_status(&rejection))?;
        let found = self.load(&Caller::default(), lookup, &Deadline::SERVER).await?;
        let registrations = found.contents().filter_map(|content| serde_json::from_slice(content.value).ok());
        Ok(registrations.flat_map(|registration: Registration| registration.accounts).collect())
    }
}
