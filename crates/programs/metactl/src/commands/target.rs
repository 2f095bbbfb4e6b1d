//! Names the remote cluster that a command may change, if only the default context has selected it.
//!
//! Every command counts as a change unless it is listed here, so a new one is covered without further code.

use clap::ArgMatches;
use ctl_client::{
    address::{host_of, is_on_this_host},
    cli::Globals,
    show::Progress,
};

/// The last words of the commands that only read, such as `list` of `run list`.
const READ_ONLY: [&str; 17] = [
    "describe",
    "doctor",
    "files",
    "get",
    "hashkv",
    "health",
    "list",
    "logs",
    "people",
    "refs",
    "sessions",
    "show",
    "status",
    "timetolive",
    "top",
    "wait",
    "watch",
];
/// The other commands that only read.
const READ_ONLY_COMMANDS: [&str; 5] =
    ["backup save", "backup schedule", "icp export", "snapshot save", "whoami"];

/// What a command does to its cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Effect {
    Reads,
    #[default]
    MayChange,
}

impl Effect {
    pub(crate) fn of(matches: &ArgMatches) -> Self {
        let path = std::iter::successors(matches.subcommand(), |(_, matches)| matches.subcommand());
        let words: Vec<_> = path.map(|(name, _)| name).collect();
        let only_reads = words.last().is_some_and(|verb| READ_ONLY.contains(verb))
            || READ_ONLY_COMMANDS.contains(&words.join(" ").as_str());
        if only_reads { Self::Reads } else { Self::MayChange }
    }
}

/// Prints one line to stderr. Call it before the first request, so that the user can still interrupt the command.
pub(crate) fn announce(effect: Effect, globals: &Globals) {
    let Some(context) = globals.implied_context.as_ref().filter(|_| effect == Effect::MayChange) else {
        return;
    };
    let addresses = if globals.reads_through_dispatchers { &globals.dispatchers } else { &globals.endpoints };
    if globals.endpoints.iter().chain(&globals.dispatchers).all(|address| is_on_this_host(address)) {
        return;
    }
    let mut hosts: Vec<_> = addresses.iter().map(|it| host_of(it).unwrap_or_else(|| it.clone())).collect();
    hosts.dedup();
    Progress::new().line(format!(
        "using the cluster at {} (default context {})",
        hosts.join(", "),
        context.display()
    ));
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::commands::Cli;

    fn commands(command: &clap::Command, above: &str) -> Vec<String> {
        let below = |sub: &clap::Command| match sub.has_subcommands() {
            true => commands(sub, &format!("{above}{} ", sub.get_name())),
            false => vec![format!("{above}{}", sub.get_name())],
        };
        command.get_subcommands().flat_map(below).collect()
    }

    #[test]
    fn every_exception_is_a_command() {
        let all = commands(&Cli::command(), "");
        for verb in READ_ONLY {
            assert!(all.iter().any(|command| command.rsplit(' ').next() == Some(verb)), "{verb}");
        }
        for listed in READ_ONLY_COMMANDS {
            assert!(all.iter().any(|command| command == listed), "{listed}");
        }
    }
}
