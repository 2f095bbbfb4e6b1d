//! Reads and decrypts the secrets that a dispatcher has sealed for this node.

use records::Scope;
use records::keys::SealedSecretsKey;
use records::record::Job;
use records::secrets::sealing_context;

use crate::engine::failure;
use crate::engine::process::LaunchError;
use crate::engine::secrets::Secrets;
use crate::job::master::JobMaster;
use crate::packages::copy::load;

impl JobMaster {
    /// Returns the values for this placement. After an error the job is placed again, with new ones.
    pub(crate) async fn secrets(&self, job: &Job) -> Result<Secrets, LaunchError> {
        if job.secret_names().is_empty() {
            return Ok(Secrets::new());
        }
        let failed = |reason: String| {
            let text = format!("node {} failed to read the job's secrets: {reason}", self.host.options.name);
            LaunchError::Secrets(failure("CANNOT_START", text))
        };
        let key = SealedSecretsKey::new(&self.id);
        let view = load(&self.host, &self.session, Scope::default().and_key(&key)).await;
        let sealed = view.and_then(|view| view.get(&key)).map_err(|rejection| failed(rejection.text))?;
        let sealed = sealed.ok_or_else(|| failed("the placement has none".to_owned()))?;
        let open = |(name, value): (&String, &String)| {
            let value = self.host.recipient.open(&sealing_context(&self.id, name), value);
            Ok((name.clone(), value.map_err(|error| failed(error.to_string()))?))
        };
        sealed.values.iter().map(open).collect()
    }
}
