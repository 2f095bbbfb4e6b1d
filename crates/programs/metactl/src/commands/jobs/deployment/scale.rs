//! Implements `metactl deployment scale`.

use clap::Args;
use clap::value_parser;
use ctl_client::{cli::Globals, exit::CommandResult, show};
use rest_types::DeploymentDetails;

use super::wait::{Wait, failed};
use super::{Name, RequestId, report, with_check};

#[derive(Debug, Args)]
pub(crate) struct Scale {
    #[command(flatten)]
    name: Name,
    /// The new parallelism.
    #[arg(required_unless_present = "reset", conflicts_with = "request_id", value_parser = value_parser!(u32).range(1..=32_768))]
    parallelism: Option<u32>,
    /// The operator's id, its name in `deployment top`, or a part of that [default: all that are not fixed at 1]
    #[arg(long, value_name = "NAME")]
    operator: Option<String>,
    /// Restart the job with the parallelism of its program, and forget the scaled one.
    #[arg(long, conflicts_with_all = ["parallelism", "operator"])]
    reset: bool,
    #[command(flatten)]
    request_id: RequestId,
    #[command(flatten)]
    wait: Wait,
}

impl Scale {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let (client, name) = (globals.client(), &self.name.name);
        let Some(parallelism) = self.parallelism else {
            let query = self.request_id.add_to(Vec::new(), &"reset-scale");
            let changed =
                client.act_on_deployment(name, "reset-scale", &query).await.map_err(with_check(name))?;
            report::print_change(globals, name, &changed, false)?;
            return self.wait.until_healthy(globals, name, changed.generation).await;
        };
        let before = client.deployment(name).await?;
        let query = [("parallelism", Some(parallelism.to_string())), ("operator", self.operator)];
        let changed = client.act_on_deployment(name, "scale", &query).await.map_err(with_check(name))?;
        changed.warnings.iter().for_each(|warning| eprintln!("warning: {}", show::plain(warning)));
        show::done(globals, format!("rescaling deployment {name}"))?;
        let outcome = |details: &DeploymentDetails| {
            let is_new = details.scaling.last_number() > before.scaling.last_number();
            match details.scaling.decisions.last().filter(|_| is_new) {
                _ if details.row.job != before.row.job => {
                    Some(Err(failed("its job has been replaced".into())))
                }
                Some(_) if details.scaling.is_rescaling => None,
                Some(decision) if decision.is_partial => Some(Err(failed(decision.reason.clone()))),
                Some(decision) => Some(Ok(format!("it runs in {} slots", decision.slots))),
                None => None,
            }
        };
        self.wait.until(globals, name, outcome).await
    }
}
