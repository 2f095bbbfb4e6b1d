//! Rejects import cycles between the top-level modules of each crate in `CRATES`.
//!
//! A module depends on another if its code names a path into it that starts with `crate`, `super` or `self`, directly
//! or through a re-export in `lib.rs`. Test code is ignored.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use anyhow::Context as _;

use super::imports::Source;
use crate::tools;

/// A crate that does not exist is skipped.
const CRATES: &[&str] = &[
    "domain/client-runtime",
    "clients/coordinator",
    "clients/dispatcher",
    "domain/package-files",
    "clients/jobmaster",
    "store/consensus",
    "store/replica",
    "programs/backup",
    "programs/ctl-client",
    "programs/installer",
    "programs/metactl",
    "domain/records",
];
/// Top-level modules that are not part of the layering.
const IGNORED: &[&str] = &["bin", "main"];

/// For each module, the modules that it depends on, with the `file:line` of the first reference.
type Graph<'a> = BTreeMap<&'a str, BTreeMap<&'a str, String>>;

pub(crate) fn check(files: &[String]) -> anyhow::Result<Vec<String>> {
    let mut violations = Vec::new();
    for name in CRATES {
        let src = format!("crates/{name}/src/");
        let mut texts = Vec::new();
        for file in files.iter().filter(|file| file.ends_with(".rs")) {
            let Some(relative) = file.strip_prefix(&src) else { continue };
            let text = std::fs::read_to_string(tools::root().join(file));
            texts.push((relative, text.with_context(|| format!("failed to read {file}"))?));
        }
        let sources: Vec<_> = texts.iter().map(|(file, text)| Source::parse(file, text)).collect();
        violations
            .extend(cycles(&graph(&sources)).iter().map(|cycle| format!("{name}: import cycle: {cycle}")));
    }
    Ok(violations)
}

fn graph<'a>(sources: &[Source<'a>]) -> Graph<'a> {
    let is_test = |source: &Source| {
        sources.iter().flat_map(|other| &other.test_modules).any(|test| source.module.starts_with(test))
    };
    let files_by_module: Vec<_> = sources
        .iter()
        .filter(|source| !is_test(source))
        .filter_map(|source| Some((*source.module.first().filter(|top| !IGNORED.contains(top))?, source)))
        .collect();
    let providers = root_names(sources, &files_by_module.iter().map(|(top, _)| *top).collect());
    let mut graph = Graph::new();
    for (from, source) in files_by_module {
        for path in &source.paths {
            let used: Vec<&str> = match path.segments.first() {
                // A glob import of the crate root makes every name in it available without a prefix.
                Some(&"*") => source.unqualified.iter().copied().collect(),
                first => first.copied().into_iter().collect(),
            };
            for to in used.iter().filter_map(|name| providers.get(name)).filter(|to| **to != from) {
                let location = || format!("{}:{}", source.file, path.line);
                graph.entry(from).or_default().entry(to).or_insert_with(location);
            }
        }
    }
    graph
}

/// Maps each name in the crate root to the top-level module that provides it.
fn root_names<'a>(sources: &[Source<'a>], modules: &BTreeSet<&'a str>) -> BTreeMap<&'a str, &'a str> {
    let mut names = BTreeMap::new();
    for path in sources.iter().filter(|source| source.module.is_empty()).flat_map(|root| &root.paths) {
        let Some(top) = path.segments.first().filter(|top| modules.contains(*top)) else {
            continue;
        };
        match (path.binds, path.segments.split_last()) {
            (Some("*"), Some((_, module))) => {
                let globbed = sources.iter().filter(|source| source.module == module);
                for name in globbed.flat_map(|source| &source.exports) {
                    names.entry(*name).or_insert(*top);
                }
            }
            (Some(name), _) => names.extend([(name, *top)]), // `use top::Item`, or `use top::Item as Name`
            (None, _) => {}
        }
    }
    names.extend(modules.iter().map(|module| (*module, *module)));
    names
}

/// Describes the shortest cycle through each module, without duplicates.
fn cycles(graph: &Graph) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let found = graph.keys().filter_map(|start| shortest_cycle(graph, start));
    let distinct = found.filter(|cycle| seen.insert(cycle.iter().copied().collect::<BTreeSet<_>>()));
    let describe = |cycle: Vec<&str>| {
        let edges = cycle.windows(2).map(|edge| format!("{} ({}) -> ", edge[0], graph[edge[0]][edge[1]]));
        edges.collect::<String>() + cycle[0]
    };
    distinct.map(describe).collect()
}

/// Searches breadth-first for a path from `start` back to `start`.
fn shortest_cycle<'a>(graph: &Graph<'a>, start: &'a str) -> Option<Vec<&'a str>> {
    let mut visited = BTreeSet::new();
    let mut queue = VecDeque::from([vec![start]]);
    while let Some(path) = queue.pop_front() {
        for next in graph.get(path.last()?).into_iter().flat_map(BTreeMap::keys) {
            let longer = [path.as_slice(), &[*next]].concat();
            if *next == start {
                return Some(longer);
            }
            if visited.insert(*next) {
                queue.push_back(longer);
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cycles_in(files: &[(&str, &str)]) -> Vec<String> {
        let sources: Vec<_> = files.iter().map(|(file, text)| Source::parse(file, text)).collect();
        cycles(&graph(&sources))
    }

    /// Whether adding this file closes a cycle in a small crate, in which the module `high` depends on the module `low`.
    fn has_cycle(file: &str, text: &str) -> bool {
        let root = "mod high; mod low; pub use high::{Thing, Other as Renamed}; pub use self::high::all::*;\n\
                    pub struct Error;";
        let files = [
            ("lib.rs", root),
            ("high/mod.rs", "use crate::low::Base;"),
            ("high/all.rs", "pub const fn globbed() {} pub use other::{Passed}; fn private() {}"),
            ("low/mod.rs", "#[cfg(test)]\nmod checks;"),
            (file, text),
        ];
        !cycles_in(&files).is_empty()
    }

    #[test]
    fn a_cycle_is_reported_once_with_the_location_of_each_edge() {
        let files = [
            ("a.rs", "use crate::b::B;"),
            ("b/x.rs", "// A comment.\nuse crate::c;"),
            ("c.rs", "const S: &str = \"\n\";\nfn f() { crate::a::f() }"),
            ("d.rs", "use crate::a;"),
        ];
        assert_eq!(cycles_in(&files), ["a (a.rs:1) -> b (b/x.rs:2) -> c (c.rs:3) -> a"]);
    }

    #[test]
    fn every_form_of_a_path_is_an_edge() {
        for text in [
            "use crate::high::Thing;",
            "use crate::{low::{self, Base}, high::{a, b}};",
            "use {std::fmt, crate::high};",
            "use super::super::high as h;",
            "use super::{Base, super::high};",
            "mod inner { use super::super::super::high; }",
            "mod inner {} use super::super::high;",
            "macro_rules! m { () => { $crate::high::f() } }",
            "fn f<'a>(x: &'a u8) { g('\"', '\\''); crate::high::f::<u8>() }",
            "#[cfg(not(test))] use crate::high;",
            "#[cfg(test)] fn t() {} use crate::high;",
            "struct S { #[cfg(test)] a: u8, b: crate::high::Thing }",
        ] {
            assert!(has_cycle("low/x.rs", text), "{text}");
        }
    }

    #[test]
    fn root_re_exports_resolve_to_their_module() {
        for text in [
            "use crate::Thing;",
            "use crate::{Error, Renamed};",
            "use crate::globbed;",
            "use crate::Passed;",
            "use crate::*; fn f(_: Thing) {}",
        ] {
            assert!(has_cycle("low/x.rs", text), "{text}");
        }
        for text in ["use crate::Error;", "use crate::private;", "use crate::*; fn f(e: Error) { e.high }"] {
            assert!(!has_cycle("low/x.rs", text), "{text}");
        }
    }

    #[test]
    fn comments_strings_tests_and_unrelated_paths_are_not_edges() {
        for text in [
            "/// [`crate::high`]\n/* /* nested */ crate::high */ fn f() {}",
            "const S: [&str; 2] = [\"\\\" crate::high\", r#\"\" crate::high\"#];",
            "#[cfg(test)] mod tests { fn f() {} use crate::high; }",
            "#[cfg(all(test, unix))] impl<A, B> T for S<A, B> { fn f() { crate::high::f() } }",
            "#![cfg(test)] use crate::high;",
            "use super::high; use other::high::Thing;",
            "mod inner { use super::super::high; }",
        ] {
            assert!(!has_cycle("low/x.rs", text), "{text}");
        }
        assert!(!has_cycle("low/checks.rs", "use crate::high;"));
        assert!(!has_cycle("low/checks/more.rs", "use crate::high;"));
    }
}
