//! Edge cases of etcd's API, one line each, against the lines that etcd 3.7.3 gave (`raft-tests/conformance/golden`).

use std::{collections::BTreeMap, fs, path::Path};

use anyhow::{Context as _, bail};

use super::{Ended, has, place, scripts};
use crate::{servers::Servers, shipped, tools};

/// Cases that are meant to differ: how their names begin, and why.
const INTENDED: &[(&str, &str)] = &[
    ("snapshot", "a snapshot has other pages and chunks than etcd's"),
    (
        "watch: progress right after create at old revision",
        "progress is told once the history is delivered; etcd drops the request",
    ),
];

/// Runs the cases against a new replica.
pub fn run() -> anyhow::Result<Ended> {
    if !has("python3") {
        return Ok(Ended::Lacks("no python3".into()));
    }
    let place = place();
    if let Err(error) =
        tools::output(tools::program("bash", &[]).arg(scripts().join("get-python.sh")).arg(&place))
    {
        return Ok(Ended::Lacks(format!("no gRPC for Python: {error:#}")));
    }
    shipped::build_debug()?;
    let ours = Servers::start(1, super::ours, &place.join("golden"))?;
    let script = scripts().join("golden/golden.sh");
    tools::run(tools::program("bash", &[]).arg(script).arg(&place).arg(&ours.addresses[0]))?;
    compare(&read(&scripts().join("golden/etcd-3.7.3.txt"))?, &read(&place.join("answers.txt"))?)
}

/// Answers by the name of their case. Some hold bytes that are no text.
fn read(file: &Path) -> anyhow::Result<BTreeMap<String, String>> {
    let bytes = fs::read(file).with_context(|| format!("reading {}", file.display()))?;
    let text = String::from_utf8_lossy(&bytes);
    let lines = text.lines().filter_map(|line| line.split_once('\t'));
    Ok(lines.map(|(name, answer)| (name.to_owned(), answer.to_owned())).collect())
}

fn compare(recorded: &BTreeMap<String, String>, ours: &BTreeMap<String, String>) -> anyhow::Result<Ended> {
    let (mut intended, mut wrong) = (BTreeMap::<&str, usize>::new(), 0);
    for (name, wanted) in recorded {
        let got = ours.get(name).map_or("nothing", String::as_str);
        if got == wanted {
            continue;
        }
        if let Some((_, reason)) = INTENDED.iter().find(|(begin, _)| name.starts_with(begin)) {
            *intended.entry(reason).or_default() += 1;
        } else {
            println!("{name}\n  etcd:      {wanted}\n  metastore: {got}");
            wrong += 1;
        }
    }
    let differ = wrong + intended.values().sum::<usize>();
    println!("{} cases, {} equal, {wrong} unexplained differences", recorded.len(), recorded.len() - differ);
    intended.iter().for_each(|(reason, count)| println!("  intended, {count} times: {reason}"));
    if wrong > 0 {
        bail!("{wrong} answers are not etcd's");
    }
    Ok(Ended::Passed)
}
