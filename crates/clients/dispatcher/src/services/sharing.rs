//! Lists the quotas and the secrets, for the REST API and the console.

use std::collections::BTreeMap;

use records::Scope;
use records::keys::{QuotaKey, SecretKey};
use records::quotas::{DEFAULT, user_of};
use records::record::Caps;
use rest_types::{QuotaRow, Quotas, SecretRow, Secrets};

use crate::error::ApiError;
use crate::state::secret_keys::SecretKeys;
use crate::state::{AppState, Freshness};

pub(crate) async fn quotas(app: &AppState) -> Result<Quotas, ApiError> {
    let row = |user: &str, caps, inherited| QuotaRow {
        user: user.to_owned(),
        caps,
        inherited,
        ..QuotaRow::default()
    };
    let stored = app.fresh(Scope::default().and_all::<QuotaKey>()).await?.all::<QuotaKey>()?;
    let mut rows: BTreeMap<_, _> =
        stored.iter().map(|(key, it)| (key.user.clone(), row(&key.user, *it.caps, false))).collect();
    let default = rows.get(DEFAULT).map(|row| row.caps);
    let jobs = app.live_jobs(Freshness::Linearizable).await?;
    for (_, job) in jobs.iter().filter(|(_, job)| !job.state.is_terminal() && app.audience.shows(&job.value))
    {
        let user = user_of(job);
        if let Some(caps) = default.filter(|_| !rows.contains_key(user)) {
            rows.insert(user.to_owned(), row(user, caps, true));
        }
        if let Some(row) = rows.get_mut(user) {
            row.waiting = jobs.waiting_runs(user);
            row.used =
                row.used.plus(job.placed.as_ref().map(|_| Caps::charge(job.demand())).unwrap_or_default());
        }
    }
    Ok(Quotas { quotas: rows.into_values().collect() })
}

pub(crate) async fn secrets(app: &AppState) -> Result<Secrets, ApiError> {
    let stored = app.fresh(Scope::default().and_all::<SecretKey>()).await?.all::<SecretKey>()?;
    // Only the credentials of Flink applications and retired values have names that users cannot choose.
    let stored = stored.into_iter().filter(|(key, _)| records::secrets::check_name(&key.name).is_ok());
    let secrets = stored.map(|(key, secret)| SecretRow::new(key.name, secret.value)).collect();
    let key_ids =
        SecretKeys::read(&app.options.secrets_key_file).ring().map(|ring| ring.ids()).unwrap_or_default();
    Ok(Secrets { secrets, key_ids })
}
