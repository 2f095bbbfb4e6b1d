//! Lists the top-level commands under headings, which clap supports only for options.

use std::fmt::Write as _;

use clap::Command;

use super::fill;

/// The headings and their commands, in the order of the help. Programs that read the help find a list of commands by
/// its heading, which must consist of plain words and end with "commands".
const GROUPS: [(&str, &[&str]); 7] = [
    ("Run and job commands", &["run", "job", "deployment", "schedule", "apply"]),
    ("Package commands", &["icp", "jar"]),
    ("Store data commands", &["put", "get", "del", "txn", "watch", "lease", "mirror"]),
    (
        "Access commands",
        &["login", "logout", "whoami", "token", "team", "sso", "secret", "quota", "auth", "user", "role"],
    ),
    ("Cluster commands", &["cluster", "node", "doctor", "backup"]),
    (
        "Store maintenance commands",
        &["member", "endpoint", "move-leader", "compact", "defrag", "alarm", "snapshot"],
    ),
    ("Shell commands", &["completion"]),
];

/// Returns `root` with the groups in place of clap's list of commands.
pub(super) fn with_grouped_commands(root: Command, width: usize) -> Command {
    let list = list(&root, width);
    let literal = root.get_styles().get_literal();
    // clap omits `<COMMAND>` from the usage if all commands are hidden.
    let usage = format!("{literal}{}{literal:#} [OPTIONS] <COMMAND>", root.get_name());
    root.mut_subcommands(|command| command.hide(true))
        .override_usage(usage)
        .before_help(list)
        .help_template("{about-with-newline}\n{usage-heading} {usage}\n\n{before-help}{all-args}{after-help}")
}

fn list(root: &Command, width: usize) -> String {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let name_width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or_default();
    let indent = " ".repeat(2 + name_width + 2);
    let mut groups = Vec::new();
    for (heading, names) in GROUPS {
        let mut group = format!("{header}{heading}:{header:#}");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let name = command.get_name();
            let padding = " ".repeat(name_width - name.len());
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let about = fill(about.split_whitespace(), width.saturating_sub(indent.len()));
            let about = about.join(&format!("\n{indent}"));
            let _ = write!(group, "\n  {literal}{name}{literal:#}{padding}  {about}");
        }
        groups.push(group);
    }
    groups.join("\n\n")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::commands::Cli;

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let root = Cli::command();
        let mut commands: Vec<_> = root.get_subcommands().map(Command::get_name).collect();
        let mut grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
    }

    #[test]
    fn the_help_lists_every_command_once_with_its_description() {
        let help = crate::help::lay_out(Cli::command(), 1000).render_long_help().to_string();
        assert!(
            help.contains("Usage: metactl [OPTIONS] <COMMAND>\n\nRun and job commands:\n  run "),
            "{help}"
        );
        for command in Cli::command().get_subcommands() {
            let line = format!("  {:11}  {}\n", command.get_name(), command.get_about().unwrap());
            assert_eq!(help.matches(&line).count(), 1, "{line}{help}");
        }
    }
}
