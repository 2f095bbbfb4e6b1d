//! Lays out the help pages: `groups` lists the top-level commands under headings, and `notes` fits the examples and
//! the prose at the end of a page to the terminal.

mod groups;
mod notes;

use std::fmt::Write as _;

use clap::{Arg, Command};
use console::{Term, measure_text_width};

/// The width if there is no terminal and `COLUMNS` is not set. It is also clap's default.
const DEFAULT_WIDTH: usize = 100;

/// Returns the width of the terminal. In `metactl --help | less`, only stderr is connected to it.
pub(crate) fn width() -> usize {
    let size = Term::stdout().size_checked().or_else(|| Term::stderr().size_checked());
    let width = match size {
        Some((_rows, columns)) => Some(usize::from(columns)),
        None => std::env::var("COLUMNS").ok().and_then(|columns| columns.parse().ok()),
    };
    width.filter(|width| *width > 0).unwrap_or(DEFAULT_WIDTH)
}

/// Returns `root` with every help page laid out for `width` columns. It parses the same command lines.
pub(crate) fn lay_out(root: Command, width: usize) -> Command {
    // clap wraps every line that is too long. It gets the same width, so it leaves the fitted lines as they are.
    let root = with_fitted_notes(shorten(root), width).term_width(width);
    groups::with_grouped_commands(root, width)
}

fn with_fitted_notes(mut command: Command, width: usize) -> Command {
    if let Some(text) = command.get_after_help().map(ToString::to_string) {
        command = command.after_help(notes::fit(&text, width));
    }
    command.mut_subcommands(|command| with_fitted_notes(command, width))
}

/// Joins `words` into lines of at most `width` columns. A word that is wider gets a line of its own.
fn fill<'a>(words: impl IntoIterator<Item = &'a str>, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in words {
        match lines.last_mut() {
            Some(line) if measure_text_width(line) + 1 + measure_text_width(word) <= width => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

/// Returns `root` with a short help in every subcommand, which names the global options without describing them.
/// It parses the same command lines.
pub(crate) fn shorten(root: Command) -> Command {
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

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::commands::Cli;

    const WIDTHS: [usize; 4] = [60, 80, 100, 120];

    /// Returns the arguments that select each command of the tree, and the source text of its notes.
    fn commands(command: &Command, path: &[String]) -> Vec<(Vec<String>, String)> {
        let path = [path, &[command.get_name().to_owned()]].concat();
        let notes = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let mut all = vec![(path.clone(), notes)];
        all.extend(command.get_subcommands().flat_map(|subcommand| commands(subcommand, &path)));
        all
    }

    /// Calls `check` with the width, the text and the source of the notes of every page, for `-h` and `--help`.
    fn for_every_page(check: impl Fn(usize, &str, &str)) {
        let commands = commands(&Cli::command(), &[]);
        assert!(commands.len() > 100, "only {} commands were found", commands.len());
        for width in WIDTHS {
            let mut root = lay_out(Cli::command(), width);
            for (path, notes) in &commands {
                for flag in ["-h", "--help"] {
                    let args = path.iter().map(String::as_str).chain([flag]);
                    let page = root.try_get_matches_from_mut(args).unwrap_err();
                    assert_eq!(page.kind(), clap::error::ErrorKind::DisplayHelp, "{path:?}");
                    check(width, &page.to_string(), notes);
                }
            }
        }
    }

    #[test]
    fn no_page_is_wrapped_twice() {
        for_every_page(|width, page, notes| {
            let fitted = notes::fit(notes, width);
            assert!(page.trim_end().ends_with(&fitted), "clap wrapped the notes again at {width}:\n{page}");
            // clap never wraps the usage.
            for line in page.lines().filter(|line| !line.starts_with("Usage: ")) {
                assert!(measure_text_width(line) <= width, "wider than {width}: {line}");
            }
            let lines: Vec<_> = fitted.lines().collect();
            for pair in lines.windows(2) {
                let is_within_sentence = !pair[0].starts_with(' ') && !pair[0].ends_with(['.', ':']);
                if is_within_sentence && !pair[0].is_empty() {
                    let next_word = pair[1].split(' ').next().unwrap();
                    let is_full = pair[0].len() + 1 + next_word.len() > width;
                    assert!(is_full, "a sentence is broken before column {width}: {pair:?}");
                }
            }
        });
    }

    #[test]
    fn a_shell_reads_every_example_as_one_command() {
        let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        for (path, notes) in commands(&Cli::command(), &[]) {
            let indented = notes.lines().filter_map(|line| line.strip_prefix("  "));
            // Two spaces start a comment, and a backslash continues the command.
            let examples: Vec<_> = indented
                .filter(|line| line.contains("metactl "))
                .map(|line| line.split("  ").next().unwrap().trim_end_matches('\\'))
                .collect();
            for width in WIDTHS {
                let printed = notes::fit(&notes, width).replace("\\\n", "");
                for example in &examples {
                    let is_intact = printed.lines().any(|line| words(line).starts_with(&words(example)));
                    assert!(is_intact, "{path:?} at {width} breaks {example}:\n{printed}");
                }
            }
        }
    }
}
