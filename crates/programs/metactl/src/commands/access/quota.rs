//! Implements `metactl quota`: sets, lists and deletes the caps on users' runs.

use std::num::NonZeroU64;

use clap::{Args, Subcommand};
use ctl_client::{cli::Globals, exit::CommandResult, show};
use records::quotas::{DEFAULT, describe};
use records::record::{Caps, Cpus, Memory};
use rest_types::QuotaRow;

const EXAMPLES: &str = "Examples:
  metactl quota set --default --memory 16GiB --cpus 8 --waiting 1000
  metactl quota set etl --memory 64GiB --cpus 32
  metactl quota set team:payments --memory 256GiB
  metactl quota set admin        no caps: exempt from the default quota
  metactl quota list

Without authentication there are no users, and the default quota applies to all runs together.";

/// Cap the memory, the CPUs and the waiting runs of each user and team.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum Quota {
    /// Replace a quota. A cap that is not given does not apply. Running jobs continue.
    Set {
        #[command(flatten)]
        holder: Holder,
        /// Memory of the user's running jobs together. Each of the user's runs must then state its memory.
        #[arg(long, value_name = "SIZE")]
        memory: Option<Memory>,
        /// CPUs of the user's running jobs together. A job that states none counts one for each slot.
        #[arg(long, value_name = "N")]
        cpus: Option<Cpus>,
        /// Number of the user's runs that have not started. Further submissions are rejected.
        #[arg(long, value_name = "N")]
        waiting: Option<NonZeroU64>,
    },
    /// List the quotas as USED/CAP.
    List,
    /// Delete a quota. Its user then has the default one.
    Delete {
        #[command(flatten)]
        holder: Holder,
    },
}

/// Selects a user's quota or the default one.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct Holder {
    /// User, as in `token list` or in a certificate, or team:NAME.
    #[arg(value_name = "USER")]
    name: Option<String>,
    /// Select the quota that applies to each user who has none.
    #[arg(long)]
    default: bool,
}

impl Holder {
    fn user(&self) -> Result<&str, records::Rejection> {
        match self.name.as_deref() {
            None | Some(DEFAULT) => Ok(DEFAULT),
            Some(user) => records::tokens::check_owner_name(user).map(|()| user),
        }
    }
}

impl Quota {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        match self {
            Self::Set { holder, memory, cpus, waiting } => {
                let caps = Caps { memory, cpus, waiting: waiting.map(NonZeroU64::get) };
                let set = globals.client().set_quota(holder.user()?, caps).await;
                set.map_err(|failure| failure.with_check_command("quota list"))?;
                show::done(globals, format!("set {}", describe(holder.user()?)))
            }
            Self::List => {
                let quotas = globals.client().quotas().await?.quotas;
                let rows: Vec<_> = quotas.iter().map(cells).collect();
                show::rows(globals, &quotas, &["user", "quota", "memory", "cpus", "waiting"], &rows)
            }
            Self::Delete { holder } => {
                let deleted = globals.client().delete_quota(holder.user()?).await;
                deleted.map_err(|failure| failure.with_check_command("quota list"))?;
                show::done(globals, format!("deleted {}", describe(holder.user()?)))
            }
        }
    }
}

fn cells(QuotaRow { user, inherited, caps, used, waiting, .. }: &QuotaRow) -> Vec<String> {
    fn share<T: ToString>(used: &T, cap: Option<T>) -> String {
        format!("{}/{}", used.to_string(), cap.map_or_else(|| "-".to_owned(), |cap| cap.to_string()))
    }
    vec![
        user.clone(),
        if *inherited || user == DEFAULT { "default" } else { "own" }.to_owned(),
        share(&Memory::from_bytes(used.memory_bytes), caps.memory),
        share(&Cpus::from_millis(used.cpu_millis), caps.cpus),
        share(waiting, caps.waiting),
    ]
}
