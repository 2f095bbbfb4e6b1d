//! Implements `metactl completion`: generates shell completion scripts.

use std::io::Write as _;

use clap::{Args, CommandFactory as _};
use clap_complete::{Shell, generate};
use ctl_client::exit::{CommandResult, OK};

use crate::commands::Cli;

const EXAMPLES: &str = "Example:
  metactl completion bash > /etc/bash_completion.d/metactl";

/// Print a shell completion script.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Completion {
    /// Shell to generate the script for.
    shell: Shell,
}

impl Completion {
    pub(crate) fn run(self) -> CommandResult {
        let mut script = Vec::new();
        generate(self.shell, &mut Cli::command(), "metactl", &mut script);
        std::io::stdout().write_all(&script)?;
        Ok(OK)
    }
}
