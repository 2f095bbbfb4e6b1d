//! Keeps a client of each Flink application's JobManager.

use std::collections::HashMap;
use std::sync::Arc;

use flink_api::cluster::Cluster;
use parking_lot::Mutex;
use records::keys::{FlinkApplicationKey, FlinkLeaderKey, SecretKey};
use records::record::FlinkApplication;
use records::secrets::Cipher as _;
use records::{JobId, Scope, mod_revision};
use tls_kit::ApplicationCredential;

use super::AppState;
use super::secret_keys::SecretKeys;
use crate::error::{ApiError, unavailable};

/// The clients, each with the key of its application's record, which a reused job id does not share.
#[derive(Default)]
pub(crate) struct ApplicationClients(Mutex<HashMap<JobId, (String, Arc<Cluster>)>>);

impl AppState {
    /// Returns the record of an application that may have processes, and a client that knows its current JobManager.
    pub(crate) async fn application(
        &self,
        id: &JobId,
    ) -> Result<Option<(FlinkApplication, Arc<Cluster>)>, ApiError> {
        let (key, leader) = (FlinkApplicationKey::new(id), FlinkLeaderKey { cluster: id.to_string() });
        let secret = SecretKey { name: FlinkApplication::secret_name(id) };
        let view = self.fresh(Scope::default().and_key(&key).and_key(&leader).and_key(&secret)).await?;
        let Some(record) = view.get(&key)? else { return Ok(None) };
        let known = self.applications.0.lock().get(id).filter(|(key, _)| *key == record.ui_key).cloned();
        let client = if let Some((_, client)) = known {
            client
        } else {
            let tls = view.get(&secret)?.map(|found| {
                let bytes = SecretKeys::read(&self.options.secrets_key_file)
                    .decrypt(&secret.name, &found.value.value)?;
                ApplicationCredential::from_bytes(&bytes)
                    .issue("dispatcher", None)
                    .map_err(|error| error.to_string())
            });
            let client = Arc::new(
                tls.transpose().and_then(|tls| Cluster::elected(id.as_str(), tls)).map_err(unavailable)?,
            );
            let (cached, mut clients) = (self.mirror.views().borrow().clone(), self.applications.0.lock());
            clients.retain(|id, _| mod_revision(&cached, &FlinkApplicationKey::new(id)) > 0);
            clients.insert(id.clone(), (record.ui_key.clone(), client.clone()));
            client
        };
        let url = view.get(&leader)?.and_then(|leader| leader.value.rest);
        client.set_leader(url.as_deref().ok_or_else(|| "its JobManager is not running".to_owned()));
        Ok(Some((record.value, client)))
    }
}
