//! Prints the results of `metactl apply` as they arrive, or as one JSON object at the end.

use std::collections::BTreeSet;
use std::io;

use ctl_client::{
    cli::Globals,
    exit::{CommandResult, Failure},
    show,
};
use records::ownership::team_owner;
use records::record::{DeploymentPolicy, SchedulePolicy};
use serde::Serialize;
use serde_json::Value;

use super::item::{Item, Response};
use crate::commands::jobs::job_file::Settings as _;

#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Summary<'a> {
    #[serde(skip)]
    globals: &'a Globals,
    /// That of the first error.
    #[serde(skip)]
    code: Option<u8>,
    items: Vec<Row>,
    without_file: Vec<Row>,
    errors: Vec<String>,
}

#[derive(Serialize)]
struct Row {
    kind: &'static str,
    name: String,
    #[serde(flatten)]
    change: Option<Value>,
}

impl<'a> Summary<'a> {
    pub(crate) fn new(globals: &'a Globals) -> Self {
        Self { globals, code: None, items: Vec::new(), without_file: Vec::new(), errors: Vec::new() }
    }

    pub(crate) fn add(&mut self, item: &Item, response: &mut Response, is_dry_run: bool) -> io::Result<()> {
        self.items.push(Row { kind: item.kind, name: item.name.clone(), change: Some(show::json(response)) });
        response
            .warnings()
            .drain(..)
            .for_each(|warning| eprintln!("warning: {item}: {}", show::plain(&warning)));
        if self.globals.json() {
            return Ok(());
        } else if response.differs() {
            show::line(format_args!("# {item}"))?;
        }
        item.print(response, is_dry_run)
    }

    /// Reports the failure of an item, if it has one.
    pub(crate) fn note(&mut self, item: &Item, failure: Option<Failure>) {
        if let Some(failure) = failure {
            let failure = crate::errors::with_repeat_command(failure, &Vec::from_iter(std::env::args_os()));
            self.fail(&failure.with_context(&item.to_string()));
        }
    }

    pub(crate) fn fail(&mut self, failure: &Failure) {
        eprintln!("error: {}", show::plain(&failure.to_string()));
        self.code.get_or_insert(failure.code);
        self.errors.push(failure.to_string());
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.code.is_some()
    }

    /// Finds the other deployments and schedules of the items' owners.
    pub(crate) async fn list_without_file(&mut self, items: &[&Item]) -> Result<(), Failure> {
        let client = self.globals.client();
        let deployments = client
            .deployments()
            .await?
            .deployments
            .into_iter()
            .map(|row| (DeploymentPolicy::KIND, row.name.clone(), row.owner()));
        let schedules = client
            .schedules()
            .await?
            .schedules
            .into_iter()
            .map(|row| (SchedulePolicy::KIND, row.name.clone(), row.owner()));
        let (with_file, others): (Vec<_>, Vec<_>) = deployments
            .chain(schedules)
            .partition(|(kind, name, _)| items.iter().any(|item| item.kind == *kind && item.name == *name));
        let mut owners = BTreeSet::from_iter(with_file.into_iter().map(|(.., owner)| owner));
        owners.extend(items.iter().map(|item| item.globals.team.as_deref().map(team_owner)));
        let others = others.into_iter().filter(|(.., owner)| owners.contains(owner));
        self.without_file = others.map(|(kind, name, _)| Row { kind, name, change: None }).collect();
        Ok(())
    }

    /// Returns `code` unless there was an error. `effect` says what the command has done in spite of one.
    pub(crate) fn end(&self, code: u8, effect: &str) -> CommandResult {
        if self.globals.json() {
            show::json_line(self)?;
        } else {
            for Row { kind, name, .. } in &self.without_file {
                show::line(format_args!(
                    "{kind} {name} has no file; metactl {kind} delete {name} deletes it"
                ))?;
            }
        }
        let (count, plural) = (self.errors.len(), if self.errors.len() == 1 { "" } else { "s" });
        self.code.map_or(Ok(code), |code| Err(Failure::new(code, format!("{count} error{plural}; {effect}"))))
    }
}
