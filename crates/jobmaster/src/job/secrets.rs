//! Reads and decrypts the secrets that a dispatcher has sealed for this node.

use flink_rest::mask::Mask;
use job_guard::extras::Secrets;
use records::Scope;
use records::keys::{JobKey, SealedSecretsKey};
use records::record::Job;
use records::secrets::sealing_context;

use crate::engine::failure;
use crate::engine::process::LaunchError;
use crate::engine::secrets::hidden_settings;
use crate::job::master::JobMaster;
use crate::packages::copy::load;

impl JobMaster {
    /// Returns the values for this placement. After an error the job is placed again, with new ones.
    pub(crate) async fn secrets(&self, job: &Job) -> Result<Secrets, LaunchError> {
        if job.secret_names().is_empty() {
            return Ok(Secrets::new());
        }
        if let Some(known) = self.secrets.get() {
            return Ok(known.clone());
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
        let values = sealed.values.iter().map(open).collect::<Result<Secrets, LaunchError>>()?;
        Ok(self.secrets.get_or_init(|| values).clone())
    }

    /// Returns a text of Flink, such as an exception, without the values of the job's secret settings.
    pub(crate) async fn masked(&self, text: &str) -> String {
        let cached =
            self.host.views.borrow().readable(&JobKey::new(&self.id)).ok().flatten().map(|job| job.value);
        let job = match cached {
            Some(job) => Some(job),
            None => self.read().await.ok(),
        };
        let secrets = match &job {
            Some(job) if text.is_empty() || job.secret_settings().next().is_none() => return text.to_owned(),
            Some(job) => self.secrets(job).await.ok(),
            None => None,
        };
        match job.zip(secrets) {
            Some((job, secrets)) => Mask::new(&hidden_settings(&job, &secrets)).apply(text),
            None => "the cause is withheld, because this node cannot hide the job's secrets in it".to_owned(),
        }
    }
}
