//! Builds the mask that hides the values of a job's secrets.

use flink_api::mask::Mask;
use kv_client::Stored;
use records::record::Job;
use records::{JobId, View, secrets};
use syntax::text;

use crate::state::AppState;
use crate::state::secret_keys::SecretKeys;

/// `cached` is a view of the watch cache. Fails with the reason if a value is unknown, and so could not be hidden.
pub(crate) fn of_job(app: &AppState, cached: &View, id: &JobId, job: &Stored<Job>) -> Result<Mask, String> {
    let keys = SecretKeys::read(&app.options.secrets_key_file);
    let values = secrets::hidden_values(cached, id, job, job.create_revision, &keys)?;
    Ok(Mask::new(&secrets::masked_values(job, &values, |bytes| text::decode(bytes).ok().map(Into::into))))
}
