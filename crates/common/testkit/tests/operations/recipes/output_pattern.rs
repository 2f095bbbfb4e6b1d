//! Matches a command's output against the output that a page of the manual shows.
//!
//! `...` is a wildcard. Within a line it matches any characters, and alone on a line it matches any number of lines.
//! Column widths and empty lines are ignored.

/// The wildcard in a page's output.
const WILDCARD: &str = "...";

/// Whether `printed` matches the pattern `shown`.
pub(crate) fn output_matches(shown: &str, printed: &str) -> bool {
    let (shown, printed) = (lines(shown), lines(printed));
    glob(&shown, &printed, &|line| line == WILDCARD, &|shown, printed| line_matches(shown, printed))
}

fn line_matches(shown: &str, printed: &str) -> bool {
    glob(&tokens(shown), &tokens(printed), &|token| token.is_none(), &|shown, printed| shown == printed)
}

/// Returns the non-empty lines, with each run of whitespace collapsed to one space.
fn lines(text: &str) -> Vec<String> {
    let collapse = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    text.lines().map(collapse).filter(|line| !line.is_empty()).collect()
}

/// Returns the characters of a line, with `None` for each wildcard.
fn tokens(line: &str) -> Vec<Option<char>> {
    line.replace(WILDCARD, "\0").chars().map(|char| (char != '\0').then_some(char)).collect()
}

/// Whether `text` matches `pattern`, in which a wildcard matches any number of elements. The elements are either lines or
/// characters.
fn glob<P, T>(
    pattern: &[P],
    text: &[T],
    is_wildcard: &dyn Fn(&P) -> bool,
    same: &dyn Fn(&P, &T) -> bool,
) -> bool {
    let Some((first, pattern_rest)) = pattern.split_first() else { return text.is_empty() };
    if is_wildcard(first) {
        return (0..=text.len()).any(|skipped| glob(pattern_rest, &text[skipped..], is_wildcard, same));
    }
    let Some((next, text_rest)) = text.split_first() else { return false };
    same(first, next) && glob(pattern_rest, text_rest, is_wildcard, same)
}

#[test]
fn three_dots_are_a_wildcard_and_other_text_matches_literally() {
    let printed = "ID    NAME\n1f  r1\n2e  r2\n";
    for shown in ["ID NAME\n1f r1\n2e r2", "...\n... r2", "ID...\n...\n2e  r2\n...", "..."] {
        assert!(output_matches(shown, printed), "{shown}");
    }
    for shown in ["ID NAME", "ID NAME\n... r2", "...\n... r3\n...", "", "ID NAME\n1f r1\n2e r2\n3d r3"] {
        assert!(!output_matches(shown, printed), "{shown}");
    }
}
