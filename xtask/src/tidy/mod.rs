//! Implements `cargo xtask tidy`, which checks conventions that the compiler cannot.

mod addresses;
mod arrows;
pub mod controls;
mod cycles;
mod doctests;
mod imports;
pub mod links;
mod manual;
mod named_tests;
mod reasons;
mod text;

use anyhow::bail;

use crate::tools;

/// Checks every rule, and prints all violations.
pub fn run() -> anyhow::Result<()> {
    let mut broken = arrows::check()?;
    broken.extend(reasons::check()?);
    broken.extend(controls::check()?);
    broken.extend(named_tests::check()?);
    let files = files()?;
    broken.extend(text::check(&files)?);
    broken.extend(links::check(&tools::root(), &files, &links::MARKDOWN)?);
    broken.extend(manual::check(&files)?);
    broken.extend(addresses::check(&files));
    broken.extend(cycles::check(&files)?);
    broken.extend(doctests::check(&files)?);
    for line in &broken {
        eprintln!("tidy: {line}");
    }
    if !broken.is_empty() {
        bail!("tidy: {} rules broken", broken.len());
    }
    Ok(())
}

/// Returns the tracked files and the untracked ones that git does not ignore, relative to the workspace's root.
pub fn files() -> anyhow::Result<Vec<String>> {
    let args = ["ls-files", "--cached", "--others", "--exclude-standard"];
    let listed = tools::output(&mut tools::program("git", &args))?;
    let exists = |file: &&str| tools::root().join(file).is_file();
    Ok(listed.lines().filter(exists).map(str::to_owned).collect())
}
