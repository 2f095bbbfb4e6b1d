//! Implements `cargo xtask tidy`, which checks conventions that the compiler cannot. Each check returns its violations.

mod addresses; // References to the manual resolve.
pub(crate) mod controls; // No shipped build contains the injected bugs.
mod cycles;
mod dependencies;
mod doctests;
mod imports;
pub(crate) mod links;
mod manual;
mod named_tests; // The tests in raft-tests/regressions.toml exist.
mod reasons; // CONTRIBUTING.md justifies each external dependency.
mod text; // File lengths, module comments and leftover markers.

use anyhow::bail;

use crate::tools;

pub(crate) fn run() -> anyhow::Result<()> {
    let files = files()?;
    let mut violations = dependencies::check(&files)?;
    violations.extend(reasons::check()?);
    violations.extend(controls::check()?);
    violations.extend(named_tests::check()?);
    violations.extend(text::check(&files)?);
    violations.extend(links::check(&tools::root(), &files, &links::MARKDOWN)?);
    violations.extend(manual::check(&files)?);
    violations.extend(addresses::check(&files));
    violations.extend(cycles::check(&files)?);
    violations.extend(doctests::check(&files)?);
    for line in &violations {
        eprintln!("tidy: {line}");
    }
    if !violations.is_empty() {
        bail!("tidy: {} rules broken", violations.len());
    }
    Ok(())
}

/// Returns the tracked files and the untracked ones that git does not ignore, relative to the workspace's root.
pub(crate) fn files() -> anyhow::Result<Vec<String>> {
    let args = ["ls-files", "--cached", "--others", "--exclude-standard"];
    let listed = tools::output(&mut tools::program("git", &args))?;
    let exists = |file: &&str| tools::root().join(file).is_file();
    Ok(listed.lines().filter(exists).map(str::to_owned).collect())
}
