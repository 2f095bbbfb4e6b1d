//! Chooses a UTF-8 locale for a job.
//!
//! A JVM decodes its arguments, environment and file names with the locale's character set, and encodes its output
//! with it. No JVM option overrides that. It falls back to ASCII if any category names a locale that is not installed.

use std::collections::BTreeMap;
use std::ffi::{CStr, CString};

use parking_lot::Mutex;

const CHARACTERS: &str = "LC_CTYPE";
/// The other variables that `setlocale(LC_ALL, "")` reads in glibc.
const OTHER_CATEGORIES: [&str; 11] = [
    "LC_ADDRESS",
    "LC_COLLATE",
    "LC_IDENTIFICATION",
    "LC_MEASUREMENT",
    "LC_MESSAGES",
    "LC_MONETARY",
    "LC_NAME",
    "LC_NUMERIC",
    "LC_PAPER",
    "LC_TELEPHONE",
    "LC_TIME",
];
const FALLBACKS: [&str; 2] = ["C.UTF-8", "en_US.UTF-8"];

/// The maximum size of [`INSTALLED`]. Runs choose the names, and one locale has many spellings.
const MAX_REMEMBERED: usize = 64;

/// The locales that were found, and whether each is UTF-8. Loading one takes 60 system calls, and a job asks 12 times.
static INSTALLED: Mutex<BTreeMap<String, bool>> = Mutex::new(BTreeMap::new());

type Variables = BTreeMap<String, String>;

/// Adds to a run's variables those that make its locale UTF-8, given the environment that it inherits from this
/// process. An error says why the locale is not UTF-8.
pub(super) fn ensure_utf8(variables: &mut Variables) -> Result<(), String> {
    adjust(variables, |name| std::env::var(name).ok(), is_utf8)
}

/// `is_utf8` returns `None` for a locale that is not installed.
fn adjust(
    variables: &mut Variables,
    inherited: impl Fn(&str) -> Option<String>,
    is_utf8: impl Fn(&str) -> Option<bool>,
) -> Result<(), String> {
    // The variable that decides a category, and its value.
    let source_of = |category: &'static str| {
        let found = ["LC_ALL", category, "LANG"].into_iter().find_map(|name| {
            let value = variables.get(name).cloned().or_else(|| inherited(name))?;
            (!value.is_empty()).then_some((name, value))
        });
        found.unwrap_or(("LANG", "C".to_owned()))
    };
    let (source, current) = source_of(CHARACTERS);
    let characters = match is_utf8(&current) {
        Some(true) => Ok(None),
        Some(false) if source != "LANG" && variables.contains_key(source) => {
            Err(format!("the run sets {source}={current}, which is not a UTF-8 locale"))
        }
        _ => utf8_variant(&current, &is_utf8).map(Some),
    };
    // Only the character set changes. With LC_ALL=C.UTF-8, Java's default locale would go from en_US to en.
    let splits_all = source == "LC_ALL" && matches!(characters, Ok(Some(_)));
    let mut overrides: Vec<_> = splits_all.then(|| ("LC_ALL", String::new())).into_iter().collect();
    for category in OTHER_CATEGORIES {
        let (_, locale) = source_of(category);
        if is_utf8(&locale).is_none() {
            overrides.push((category, "C".to_owned()));
        } else if splits_all {
            overrides.push((category, locale));
        }
    }
    overrides.extend(characters?.map(|locale| (CHARACTERS, locale)));
    variables.extend(overrides.into_iter().map(|(name, locale)| (name.to_owned(), locale)));
    Ok(())
}

/// Returns an installed UTF-8 locale, of the same language if there is one.
fn utf8_variant(locale: &str, is_utf8: impl Fn(&str) -> Option<bool>) -> Result<String, String> {
    let language = locale.split(['.', '@']).next().unwrap_or_default();
    let mut candidates = std::iter::once(format!("{language}.UTF-8")).chain(FALLBACKS.map(String::from));
    candidates
        .find(|locale| is_utf8(locale) == Some(true))
        .ok_or_else(|| format!("the node has no UTF-8 locale: install {}", FALLBACKS.join(" or ")))
}

/// Returns `None` for a locale that is not installed. That is not remembered, because an operator may install it.
fn is_utf8(name: &str) -> Option<bool> {
    let mut installed = INSTALLED.lock();
    let is_utf8 = installed.get(name).copied().or_else(|| load(name))?;
    if installed.len() < MAX_REMEMBERED {
        installed.insert(name.to_owned(), is_utf8);
    }
    Some(is_utf8)
}

/// Asks the C library whether a locale is UTF-8, without changing the locale of this process.
fn load(name: &str) -> Option<bool> {
    let name = CString::new(name).ok()?;
    // SAFETY: the name ends with NUL. The character set's name belongs to the locale, and is read before that is freed.
    unsafe {
        let locale = libc::newlocale(libc::LC_ALL_MASK, name.as_ptr(), std::ptr::null_mut());
        if locale.is_null() {
            return None;
        }
        let is_utf8 = CStr::from_ptr(libc::nl_langinfo_l(libc::CODESET, locale)) == c"UTF-8";
        libc::freelocale(locale);
        Some(is_utf8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variables(text: &str) -> Variables {
        let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    fn adjusted(node: &str, run: &str, installed: &[&str]) -> Result<Variables, String> {
        let (node, mut run) = (variables(node), variables(run));
        let is_utf8 =
            |name: &str| (name == "C" || installed.contains(&name)).then(|| name.ends_with("UTF-8"));
        adjust(&mut run, |name| node.get(name).cloned(), is_utf8).map(|()| run)
    }

    #[test]
    fn only_the_variables_that_prevent_utf8_are_overridden() {
        let installed = ["C.UTF-8", "de_DE", "de_DE.UTF-8"];
        for (node, run, expected) in [
            ("", "", "LC_CTYPE=C.UTF-8"),
            ("LANG=de_DE.UTF-8", "", ""),
            ("LANG=de_DE", "", "LC_CTYPE=de_DE.UTF-8"),
            ("LC_ALL= LANG=C.UTF-8 LC_TIME=xx_XX.UTF-8", "", "LC_TIME=C"),
            ("LANG=C.UTF-8", "LANG=C", "LANG=C LC_CTYPE=C.UTF-8"),
        ] {
            assert_eq!(adjusted(node, run, &installed), Ok(variables(expected)), "{node} {run}");
        }
        let others = OTHER_CATEGORIES.map(|category| format!("{category}=C")).join(" ");
        for (node, all) in
            [("LANG=xx_XX.UTF-8", ""), ("LC_ALL=xx_XX.UTF-8", "LC_ALL="), ("LANG=de_DE LC_ALL=C", "LC_ALL=")]
        {
            let expected = variables(&format!("{all} LC_CTYPE=C.UTF-8 {others}"));
            assert_eq!(adjusted(node, "", &installed), Ok(expected), "{node}");
        }
    }

    #[test]
    fn a_locale_that_stays_non_utf8_is_reported() {
        assert!(adjusted("", "LC_ALL=C", &["C.UTF-8"]).unwrap_err().contains("the run sets LC_ALL=C"));
        assert!(adjusted("", "", &[]).unwrap_err().contains("no UTF-8 locale"));
        assert_eq!((is_utf8("C"), is_utf8("xx_XX.UTF-8")), (Some(false), None));
    }
}
