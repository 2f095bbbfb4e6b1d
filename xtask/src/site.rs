//! Implements `cargo xtask site`, which builds the manual in `target/site` with mdBook and checks its links.

use anyhow::{Context as _, ensure};

use crate::tidy::links;
use crate::tools;

pub(crate) fn run() -> anyhow::Result<()> {
    ensure!(tools::on_path("mdbook"), "mdbook is not on PATH: install mdBook 0.5, such as conda-forge's");
    let site = tools::target().join("site");
    let mut mdbook = tools::program("mdbook", &["build", "--dest-dir"]);
    let output = mdbook.arg(&site).env("MDBOOK_LOG", "warn").output().context("starting mdbook")?;
    // mdBook only warns about text that it takes for an HTML tag, and then omits it.
    let warnings = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success() && warnings.is_empty(), "mdbook reports:\n{}", warnings.trim_end());

    let files =
        tools::output(tools::program("find", &[]).arg(&site).args(["-type", "f", "-printf", "%P\n"]))?;
    let files: Vec<_> = files.lines().map(str::to_owned).collect();
    let broken = links::check(&site, &files, &links::HTML)?;
    ensure!(broken.is_empty(), "the site has broken links:\n{}", broken.join("\n"));
    println!("{}", site.join("index.html").display());
    Ok(())
}
