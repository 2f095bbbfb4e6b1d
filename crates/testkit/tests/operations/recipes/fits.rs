//! Whether a command printed what a page shows. `...` on the page is anything: within a line a part of it, alone on a
//! line any number of lines. How wide columns are does not count.

/// What stands for anything, once a page's text is taken apart.
const ANY: &str = "...";

/// True if `printed` is what `shown` says.
pub fn fits(shown: &str, printed: &str) -> bool {
    let (shown, printed) = (lines(shown), lines(printed));
    glob(&shown, &printed, &|shown| shown == ANY, &|shown, printed| {
        glob(&parts(shown), &parts(printed), &|part| part.is_none(), &|part, char| part == char)
    })
}

/// The lines with one space for many, without empty ones.
fn lines(text: &str) -> Vec<String> {
    let narrow = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    text.lines().map(narrow).filter(|line| !line.is_empty()).collect()
}

/// The characters; none for anything.
fn parts(line: &str) -> Vec<Option<char>> {
    line.replace(ANY, "\0").chars().map(|char| (char != '\0').then_some(char)).collect()
}

/// A pattern whose `any` elements stand for any number of elements.
fn glob<P, T>(pattern: &[P], text: &[T], any: &dyn Fn(&P) -> bool, same: &dyn Fn(&P, &T) -> bool) -> bool {
    let Some((first, pattern_rest)) = pattern.split_first() else { return text.is_empty() };
    if any(first) {
        return (0..=text.len()).any(|skipped| glob(pattern_rest, &text[skipped..], any, same));
    }
    text.split_first().is_some_and(|(next, rest)| same(first, next) && glob(pattern_rest, rest, any, same))
}

#[test]
fn dots_are_anything_and_everything_else_is_itself() {
    let printed = "ID    NAME\n1f  r1\n2e  r2\n";
    for shown in ["ID NAME\n1f r1\n2e r2", "...\n... r2", "ID...\n...\n2e  r2\n...", "..."] {
        assert!(fits(shown, printed), "{shown}");
    }
    for shown in ["ID NAME", "ID NAME\n... r2", "...\n... r3\n...", "", "ID NAME\n1f r1\n2e r2\n3d r3"] {
        assert!(!fits(shown, printed), "{shown}");
    }
}
