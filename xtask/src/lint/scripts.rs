//! Lints shell scripts with shellcheck and Python with ruff, except for the files in `exempt.txt`.

use anyhow::ensure;

use crate::{tidy, tools};

/// The scripts that were written before the project adopted shellcheck and ruff, one path per line.
const EXEMPT: &str = include_str!("exempt.txt");

#[derive(Debug, Clone, Copy, PartialEq)]
enum Language {
    Shell,
    Python,
}

impl Language {
    fn detect(file: &str, text: &str) -> Option<Self> {
        let shebang = text.lines().next().and_then(|line| line.strip_prefix("#!")).unwrap_or_default();
        let run_by = |names: &[&str]| shebang.split([' ', '/']).any(|word| names.contains(&word));
        if file.ends_with(".sh") || run_by(&["sh", "bash"]) {
            Some(Self::Shell)
        } else if file.ends_with(".py") || run_by(&["python", "python3"]) {
            Some(Self::Python)
        } else {
            None
        }
    }

    /// The linter, its arguments, and how to install it.
    fn linter(self) -> (&'static str, &'static [&'static str], &'static str) {
        match self {
            Self::Shell => ("shellcheck", &["--external-sources", "--"], "apt-get install shellcheck"),
            Self::Python => ("ruff", &["check", "--quiet", "--no-cache", "--"], "pip install ruff"),
        }
    }
}

/// Checks the syntax of every shell script with `bash -n`, and lints the scripts that are not exempt.
pub(crate) fn check() -> anyhow::Result<()> {
    let scripts = scripts()?;
    for (_, file) in scripts.iter().filter(|(language, _)| *language == Language::Shell) {
        tools::run(&mut tools::program("bash", &["-n", file]))?;
    }
    for language in [Language::Shell, Language::Python] {
        let files = to_lint(&scripts, language);
        if !files.is_empty() {
            let (linter, args, install) = language.linter();
            ensure!(tools::on_path(linter), "{linter} is needed to lint {}: {install}", files.join(", "));
            tools::run(tools::program(linter, args).args(files))?;
        }
    }
    Ok(())
}

fn scripts() -> anyhow::Result<Vec<(Language, String)>> {
    let classify = |file: String| {
        let text = std::fs::read_to_string(tools::root().join(&file)).unwrap_or_default();
        Some((Language::detect(&file, &text)?, file))
    };
    Ok(tidy::files()?.into_iter().filter_map(classify).collect())
}

fn to_lint(scripts: &[(Language, String)], language: Language) -> Vec<&str> {
    let files = scripts.iter().filter(|(detected, _)| *detected == language).map(|(_, file)| file.as_str());
    files.filter(|file| !EXEMPT.lines().any(|exempt| exempt == *file)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_is_recognized_by_its_extension_or_its_interpreter() {
        assert_eq!(Language::detect("a/lib.sh", "# sourced"), Some(Language::Shell));
        assert_eq!(Language::detect("a/run", "#!/usr/bin/env bash\n"), Some(Language::Shell));
        assert_eq!(Language::detect("a/run", "#!/bin/sh -e\n"), Some(Language::Shell));
        assert_eq!(Language::detect("a/tour.py", ""), Some(Language::Python));
        assert_eq!(Language::detect("a/tour", "#!/usr/bin/env python3\n"), Some(Language::Python));
        assert_eq!(Language::detect("a/lib.rs", "#![allow(unused)]\n"), None);
    }

    #[test]
    fn exempt_scripts_are_not_linted() {
        let scripts = [
            (Language::Shell, "deploy/demo.sh".to_owned()),
            (Language::Shell, "deploy/new.sh".to_owned()),
            (Language::Python, "new.py".to_owned()),
        ];
        assert_eq!(to_lint(&scripts, Language::Shell), ["deploy/new.sh"]);
        assert_eq!(to_lint(&scripts, Language::Python), ["new.py"]);
    }

    /// A stale entry would exempt a new script that takes the same path.
    #[test]
    fn every_exempt_script_exists() {
        for file in EXEMPT.lines() {
            assert!(tools::root().join(file).is_file(), "{file} is gone: update exempt.txt");
        }
    }
}
