//! Fits the notes at the end of a help page, which are a command's `after_help`, to the terminal.
//!
//! The line breaks of the source do not depend on the terminal's width:
//!
//! - An unindented line is prose. It continues on the next line unless it ends with a period or a colon.
//! - An indented line that contains `metactl` is an example. A backslash continues it, and two spaces start its comment.
//! - Any other indented line, such as a line of YAML, is printed as it is if it fits.

use console::measure_text_width;

use super::fill;

/// Indents the rest of a broken line, so that it does not look like another command.
const CONTINUATION: &str = "      ";

/// Returns `notes` with lines of at most `width` columns.
pub(super) fn fit(notes: &str, width: usize) -> String {
    let lines = unwrap(notes);
    // The comments of a page are aligned, so either all of them stay beside their examples or none does.
    let comments_fit =
        lines.iter().all(|line| split_comment(line).1.is_none() || measure_text_width(line) <= width);
    let mut fitted = Vec::new();
    for line in &lines {
        let (command, comment) = split_comment(line);
        if let Some(comment) = comment.filter(|_| !comments_fit) {
            let comment = fill(comment.split_whitespace(), width.saturating_sub("  # ".len()));
            fitted.extend(comment.iter().map(|line| format!("  # {line}")));
            fitted.push(fit_line(command, width));
        } else {
            fitted.push(fit_line(line, width));
        }
    }
    fitted.join("\n")
}

/// Joins the lines that were broken only to fit the source file.
fn unwrap(notes: &str) -> Vec<String> {
    let is_prose = |line: &str| !line.is_empty() && !line.starts_with(' ');
    let mut lines: Vec<String> = Vec::new();
    for line in notes.lines() {
        match lines.last_mut() {
            Some(last) if last.ends_with('\\') => {
                last.pop();
                last.push_str(line.trim_start());
            }
            Some(last) if is_prose(last) && is_prose(line) && !last.ends_with(['.', ':']) => {
                last.push(' ');
                last.push_str(line);
            }
            _ => lines.push(line.to_owned()),
        }
    }
    lines
}

fn is_example(line: &str) -> bool {
    line.starts_with("  ") && line.contains("metactl ")
}

/// Splits an example into its command, with the indentation, and its comment.
fn split_comment(line: &str) -> (&str, Option<&str>) {
    let text = line.trim_start();
    match text.split_once("  ") {
        Some((command, comment)) if is_example(line) => {
            (&line[..line.len() - text.len() + command.len()], Some(comment.trim_start()))
        }
        _ => (line, None),
    }
}

fn fit_line(line: &str, width: usize) -> String {
    if measure_text_width(line) <= width {
        return line.to_owned();
    }
    if !line.starts_with(' ') {
        return fill(line.split_whitespace(), width).join("\n");
    }
    let text = line.trim_start();
    let indent = &line[..line.len() - text.len()];
    let (words, line_end) =
        if is_example(line) { (arguments(text), " \\") } else { (text.split_whitespace().collect(), "") };
    let first_width = width.saturating_sub(indent.len() + line_end.len());
    let rest_width = width.saturating_sub(CONTINUATION.len() + line_end.len());
    let mut used = 0;
    let fits_first_line = |word: &&&str| {
        used += measure_text_width(word) + 1;
        used <= first_width + 1
    };
    let (first, rest) = words.split_at(words.iter().take_while(fits_first_line).count().max(1));
    let mut lines = vec![format!("{indent}{}", first.join(" "))];
    lines.extend(fill(rest.iter().copied(), rest_width).iter().map(|line| format!("{CONTINUATION}{line}")));
    lines.join(&format!("{line_end}\n"))
}

/// Splits a command at the spaces where it may be broken: outside quotes, and not between a flag and its value.
fn arguments(command: &str) -> Vec<&str> {
    let mut arguments = Vec::new();
    let mut start = 0;
    let mut open_quote = None;
    for (at, char) in command.char_indices() {
        match open_quote {
            Some(quote) if char == quote => open_quote = None,
            None if char == '\'' || char == '"' => open_quote = Some(char),
            None if char == ' ' => {
                let argument = &command[start..at];
                let is_lone_flag = argument.starts_with('-') && !argument.contains(' ');
                if !is_lone_flag || command[at + 1..].starts_with('-') {
                    arguments.push(argument);
                    start = at + 1;
                }
            }
            _ => {}
        }
    }
    arguments.push(&command[start..]);
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prose_is_refilled_and_keeps_its_paragraphs() {
        let notes = "One sentence that the\nsource breaks.\nA second one.\n\nFile:\n  name: a";
        assert_eq!(fit(notes, 80), "One sentence that the source breaks.\nA second one.\n\nFile:\n  name: a");
        assert_eq!(
            fit(notes, 18),
            "One sentence that\nthe source breaks.\nA second one.\n\nFile:\n  name: a"
        );
    }

    #[test]
    fn a_long_example_is_continued_between_its_arguments() {
        let notes = "  metactl run submit -D 'a b' \\\n    --env TZ=UTC job.jar";
        assert_eq!(fit(notes, 80), "  metactl run submit -D 'a b' --env TZ=UTC job.jar");
        assert_eq!(
            fit(notes, 27),
            "  metactl run submit \\\n      -D 'a b' \\\n      --env TZ=UTC \\\n      job.jar"
        );
    }

    #[test]
    fn comments_move_above_their_examples_if_one_does_not_fit() {
        let notes = "  metactl get a    one key\n  metactl get b    another, longer key";
        assert_eq!(fit(notes, 80), notes);
        assert_eq!(fit(notes, 30), "  # one key\n  metactl get a\n  # another, longer key\n  metactl get b");
    }
}
