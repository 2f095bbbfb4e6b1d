//! Sends edge cases of etcd's API to one Metastore replica, and compares its responses with those that were recorded
//! from etcd 3.7.3. The Python client and the recording are in `raft-tests/conformance/golden`.

use std::{collections::BTreeMap, fs, path::Path};

use anyhow::{Context as _, bail};

use super::{Outcome, on_path, output_dir, scripts};
use crate::{servers::Servers, shipped, tools};

/// The intended differences: the prefix of the cases' names, and the reason.
const INTENDED_DIFFERENCES: &[(&str, &str)] = &[
    ("snapshot", "a snapshot has other pages and chunks than etcd's"),
    (
        "watch: progress right after create at old revision",
        "progress is reported once the history is delivered; etcd drops the request",
    ),
];

pub(crate) fn run() -> anyhow::Result<Outcome> {
    if !on_path("python3") {
        return Ok(Outcome::Skipped("no python3".into()));
    }
    let output_dir = output_dir();
    if let Err(error) =
        tools::output(tools::program("bash", &[]).arg(scripts().join("get-python.sh")).arg(&output_dir))
    {
        return Ok(Outcome::Skipped(format!("no gRPC for Python: {error:#}")));
    }
    let binaries = shipped::prebuilt_or_debug()?;
    let ours = Servers::start(1, || super::metastore_replica(&binaries), &output_dir.join("golden"))?;
    let script = scripts().join("golden/golden.sh");
    tools::run(tools::program("bash", &[]).arg(script).arg(&output_dir).arg(&ours.addresses[0]))?;
    compare(&read(&scripts().join("golden/etcd-3.7.3.txt"))?, &read(&output_dir.join("answers.txt"))?)
}

/// Returns the responses by the name of their case. Some are not valid UTF-8.
fn read(file: &Path) -> anyhow::Result<BTreeMap<String, String>> {
    let bytes = fs::read(file).with_context(|| format!("reading {}", file.display()))?;
    let text = String::from_utf8_lossy(&bytes);
    let lines = text.lines().filter_map(|line| line.split_once('\t'));
    Ok(lines.map(|(name, response)| (name.to_owned(), response.to_owned())).collect())
}

fn compare(recorded: &BTreeMap<String, String>, ours: &BTreeMap<String, String>) -> anyhow::Result<Outcome> {
    let (mut intended, mut unexplained) = (BTreeMap::<&str, usize>::new(), 0);
    for (name, expected) in recorded {
        let actual = ours.get(name).map_or("nothing", String::as_str);
        if actual == expected {
            continue;
        }
        if let Some((_, reason)) = INTENDED_DIFFERENCES.iter().find(|(prefix, _)| name.starts_with(prefix)) {
            *intended.entry(reason).or_default() += 1;
        } else {
            println!("{name}\n  etcd:      {expected}\n  metastore: {actual}");
            unexplained += 1;
        }
    }
    let equal = recorded.len() - unexplained - intended.values().sum::<usize>();
    println!("{} cases, {equal} equal, {unexplained} unexplained differences", recorded.len());
    intended.iter().for_each(|(reason, count)| println!("  intended, {count} times: {reason}"));
    if unexplained > 0 {
        bail!("{unexplained} responses differ from etcd's");
    }
    Ok(Outcome::Passed)
}
