//! Shortens the help of subcommands: it names the global options, which only `metactl --help` describes.

use std::fmt::Write as _;

use clap::{Arg, Command};

/// Returns `root` with the short help in every subcommand. It parses the same command lines.
pub fn shorten(root: Command) -> Command {
    let globals: Vec<Arg> = root.get_arguments().filter(|flag| flag.is_global_set()).cloned().collect();
    let header = root.get_styles().get_header();
    let mut template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{{all-args}}\n\n\
         {header}Global options (see metactl --help):{header:#}"
    );
    for flag in &globals {
        let short = flag.get_short().map_or_else(|| "    ".to_owned(), |short| format!("-{short}, "));
        let _ = write!(template, "\n  {short}--{}", flag.get_long().unwrap_or_default());
    }
    template += "{after-help}";
    // clap passes a global option down only to subcommands that lack it, so the hidden copies reach every level.
    let hidden = || globals.iter().map(|flag| flag.clone().hide(true));
    root.mut_subcommands(|command| with_template(command.args(hidden()), &template))
}

fn with_template(command: Command, template: &str) -> Command {
    command.help_template(template.to_owned()).mut_subcommands(|command| with_template(command, template))
}
