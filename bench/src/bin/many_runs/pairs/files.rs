//! Compares the transfer of JARs and packages with standard tools, which write, hash and sync the same files on the local disk.
//!
//! The cluster has two nodes, so it stores each file twice. Every file has random content, so nothing is deduplicated.

use std::fs;
use std::io::{Cursor, Write as _};
use std::path::Path;

use anyhow::Result;
use rand::Rng as _;
use testkit::ClusterOptions;
use zip::write::SimpleFileOptions;
use zip::{CompressionMethod, ZipWriter};

use super::Inputs;
use super::cost::{Cost, Metric, Pairs};
use super::setup::{Setup, cost_of_program, run, shell};
use crate::load::{hello_jar, without_java};

/// The size of a small file, and of a class in a shaded JAR.
const FILE_BYTES: usize = 4_000;
const FILES_PER_DIRECTORY: usize = 100;
const JAR_ENTRIES: usize = 5_000;
const JARS_PER_ROUND: usize = 3;
const PACKAGE_FILES: usize = 3_000;

/// What the peers run, in the directory that has the JARs or the package's `source`.
const STORE_JARS: &str = "for jar in *.jar; do cp $jar a; cp $jar b; sha256sum a; sync a b; rm a b; done";
const STORE_TWICE: &str = "cp -r source a; cp -r source b; find a -type f -exec sha256sum {} + > /dev/null; \
                           find a b -type f -exec sync {} +";
const STORE_ONCE: &str = "cp -r source c; find c -type f -exec sha256sum {} + -exec sync {} + > /dev/null";
const ARCHIVE: &str = "tar cf peer.tar -C source .; sync peer.tar";

async fn start(bin: &Path) -> Result<Setup> {
    let options =
        ClusterOptions::new(1, 1, 2).unsecured("the peers are local programs, which encrypt nothing");
    Setup::start(bin, &without_java(options)).await
}

pub(super) async fn measure_jar(inputs: &Inputs<'_>) -> Result<()> {
    let (setup, mut pairs) = (start(inputs.bin).await?, Pairs::default());
    for _ in 0..inputs.rounds {
        let dir = tempfile::tempdir()?;
        let names: Vec<_> = (0..JARS_PER_ROUND).map(|number| format!("{number}.jar")).collect();
        for name in &names {
            fs::write(dir.path().join(name), large_jar()?)?;
        }
        let submit = async {
            for name in &names {
                run(setup.as_user(&["run", "submit", name]).current_dir(&dir)).await?;
            }
            Ok(())
        };
        let ours = Cost::of(&setup.pids, JARS_PER_ROUND, submit).await?;
        pairs.push(ours, Cost::of(&[], JARS_PER_ROUND, run(shell(STORE_JARS).current_dir(&dir))).await?);
    }
    let figure = "an attached JAR of 20 MB through `metactl`, beside `cp` and `sha256sum`";
    pairs.report(figure, Metric::CpuMillis, Some(1.5));
    Ok(())
}

pub(super) async fn measure_package(inputs: &Inputs<'_>) -> Result<()> {
    let setup = start(inputs.bin).await?;
    let (mut creates, mut backups, mut exports) = (Pairs::default(), Pairs::default(), Pairs::default());
    for round in 0..inputs.rounds {
        let (dir, package) = (tempfile::tempdir()?, format!("files:{}", round + 1));
        write_files(&dir.path().join("source"))?;
        for (pairs, mut metactl, peer) in [
            (&mut creates, setup.as_user(&["icp", "create", &package, "source"]), STORE_TWICE),
            (&mut backups, setup.as_admin(&["backup", "save", "backups"]), STORE_ONCE),
            (&mut exports, setup.as_user(&["icp", "export", &package, "ours.tar"]), ARCHIVE),
        ] {
            let ours = cost_of_program(&setup.pids, 1, metactl.current_dir(&dir)).await?;
            pairs.push(ours, cost_of_program(&[], 1, shell(peer).current_dir(&dir)).await?);
        }
        // The next backup must have only the next package.
        run(&mut setup.as_user(&["icp", "remove", "--wait", &package])).await?;
    }
    let figure = "`icp create` of 3,000 files of 4 kB, beside `cp` and `sha256sum`";
    creates.report(figure, Metric::CpuMillis, Some(3.0));
    backups.report("their `backup save`, beside `cp` and `sha256sum`", Metric::CpuMillis, Some(3.0));
    exports.report("their `icp export`, beside `tar`", Metric::CpuMillis, Some(10.0));
    Ok(())
}

/// Returns a JAR with a main class and [`JAR_ENTRIES`] other entries.
fn large_jar() -> Result<Vec<u8>> {
    let mut jar = ZipWriter::new_append(Cursor::new(fs::read(hello_jar())?))?;
    let stored = SimpleFileOptions::default().compression_method(CompressionMethod::Stored);
    for number in 0..JAR_ENTRIES {
        jar.start_file(format!("org/example/{}.class", relative_path(number)), stored)?;
        jar.write_all(&random_content())?;
    }
    Ok(jar.finish()?.into_inner())
}

fn write_files(dir: &Path) -> Result<()> {
    for number in 0..PACKAGE_FILES {
        let path = dir.join(relative_path(number));
        fs::create_dir_all(path.parent().unwrap_or(dir))?;
        fs::write(path, random_content())?;
    }
    Ok(())
}

fn relative_path(number: usize) -> String {
    format!("part{}/File{number}", number / FILES_PER_DIRECTORY)
}

fn random_content() -> Vec<u8> {
    let mut content = vec![0; FILE_BYTES];
    rand::rng().fill_bytes(&mut content);
    content
}
