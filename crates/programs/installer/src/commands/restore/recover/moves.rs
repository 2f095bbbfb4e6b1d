//! Gives the processes of lost hosts new addresses. They keep their names, their ports and their settings. No I/O.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ctl_client::exit::Failure;
use serde::{Deserialize, Serialize};

use crate::{
    installation::same_host,
    setup::{Process, parse_host},
};

/// The new host of each old one.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Moves(BTreeMap<String, String>);

impl Moves {
    /// Parses the values of `--replace`.
    pub(crate) fn parse(flags: &[String]) -> Result<Self, Failure> {
        let mut moves = BTreeMap::new();
        for flag in flags {
            let invalid = |reason: &str| Failure::usage(format!("--replace {flag}: {reason}"));
            let hosts = flag.split_once('=').map(|(old, new)| (parse_host(old), parse_host(new)));
            let Some((Ok((None, old, None)), Ok((None, new, None)))) = hosts else {
                return Err(invalid("expected OLD=NEW, two hosts without ports"));
            };
            if moves.values().any(|other| *other == new) || moves.insert(old, new).is_some() {
                return Err(invalid("one of these hosts is named twice"));
            }
        }
        Ok(Self(moves))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&String, &String)> {
        self.0.iter()
    }

    /// Adds the moves of a later try, in which a new host that was of no use may be replaced in turn. `listed` may have
    /// either host of an earlier move, so both then lead to the latest one.
    pub(crate) fn followed_by(&self, later: &Self, listed: &[Process]) -> Result<Self, Failure> {
        let mut all = self.clone();
        for (old, new) in later.iter().filter(|(old, new)| self.0.get(*old) != Some(*new)) {
            let current = all.0.get(old).unwrap_or(old).clone();
            let hosts: Vec<_> = all.apply(listed).iter().map(|process| same_host(&process.host)).collect();
            if !hosts.contains(&current) {
                return Err(Failure::usage(format!(
                    "--replace {old}={new}: the cluster directory has no host {old}"
                )));
            }
            if hosts.contains(new) {
                return Err(Failure::usage(format!(
                    "--replace {old}={new}: {new} is in the cluster already; a wiped host needs no flag"
                )));
            }
            if all.0.contains_key(new) {
                return Err(Failure::usage(format!(
                    "--replace {old}={new}: this recovery has replaced {new}; use another address"
                )));
            }
            for target in all.0.values_mut().filter(|target| **target == current) {
                target.clone_from(new);
            }
            all.0.insert(current, new.clone());
        }
        Ok(all)
    }

    pub(crate) fn apply(&self, listed: &[Process]) -> Vec<Process> {
        let host_of =
            |process: &Process| self.0.get(&same_host(&process.host)).unwrap_or(&process.host).clone();
        listed.iter().map(|process| Process { host: host_of(process), ..process.clone() }).collect()
    }

    /// Replaces each `OLD:PORT` in a config, and keeps its layout and its comments. A second call changes nothing.
    pub(crate) fn rewrite(&self, config: &str) -> String {
        let rewrite_line = |line: &str| {
            self.iter().fold(line.to_owned(), |line, (old, new)| {
                // A name may resolve to another address on its own host, so no process listens on one.
                let is_name = new.trim_matches(['[', ']']).parse::<IpAddr>().is_err();
                let new = if is_name && line.trim_start().starts_with("listen.") { "0.0.0.0" } else { new };
                replace_host(&line, old, new)
            })
        };
        config.split_inclusive('\n').map(rewrite_line).collect()
    }
}

fn replace_host(line: &str, old: &str, new: &str) -> String {
    let mut replaced = line.to_owned();
    for (at, found) in line.rmatch_indices(&format!("{old}:")) {
        let is_part_of_name =
            line[..at].ends_with(|char: char| char.is_alphanumeric() || ".-_".contains(char));
        if !is_part_of_name && line[at + found.len()..].starts_with(|char: char| char.is_ascii_digit()) {
            replaced.replace_range(at..at + old.len(), new);
        }
    }
    replaced
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(flags: &str) -> Result<Moves, Failure> {
        Moves::parse(&flags.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn only_whole_addresses_are_replaced() {
        let moves = parse("10.0.0.2=db s3=10.0.0.5").unwrap();
        for (before, after) in [
            (
                "initial = [\n'r2=10.0.0.2:2380', 'https://s3:2380']\r\n",
                "initial = [\n'r2=db:2380', 'https://10.0.0.5:2380']\r\n",
            ),
            ("listen.peer = '10.0.0.2:2380'", "listen.peer = '0.0.0.0:2380'"),
            ("110.0.0.2:1 10.0.0.22:1 s3://state", "110.0.0.2:1 10.0.0.22:1 s3://state"),
        ] {
            assert_eq!([moves.rewrite(before), moves.rewrite(after)], [after; 2]);
        }
    }

    #[test]
    fn a_new_host_can_be_replaced_in_turn() {
        let on = |host: &str| {
            let kind = crate::setup::Kind::Replica;
            [Process { name: "r".into(), kind, host: host.into(), port: 1, second_port: None }]
        };
        let first = parse("a=b").unwrap();
        for listed in [on("a"), on("b")] {
            let after =
                |flags| first.followed_by(&parse(flags).unwrap(), &listed).map(|all| all.apply(&listed));
            assert_eq!(after("a=b").unwrap(), on("b"));
            assert_eq!(after("a=c").unwrap(), on("c"));
            assert_eq!(after("b=c").unwrap(), on("c"));
            assert!(after("x=c").is_err() && after("b=a").is_err());
        }
    }

    #[test]
    fn a_host_is_named_once_and_without_a_port() {
        for flags in ["a", "a=", "a=b:1", "a=b=c", "a=c b=c", "a=b A=c"] {
            assert!(parse(flags).is_err(), "{flags}");
        }
    }
}
