//! Reads a procedure of the manual as steps. A procedure is the text between two headings, with these conventions:
//!
//! - Each `$` command of a `console` block is a step. The lines after it are its whole output; `...` matches anything.
//! - Each `sh` block is one step. Its output is checked only if a `text` block follows, after "You see:" or "Soon you see:".
//! - An indented block is not run.
//! - If the paragraph before a block ends with "on 10.0.0.1 and 10.0.0.2:" or "on all three hosts:", its steps run on those
//!   hosts, one host after the other.
//! - If that paragraph starts with "Or ", the step is an alternative to the previous one.
//! - If that paragraph contains "Wait until ", and after "Soon you see:", the step is repeated until its output matches.
//! - A step must succeed, unless its output shows an error of `metactl`.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use super::systemd_cluster::HOSTS;

/// Commands that run together in one shell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Step {
    /// The hosts to run on. If empty, the step runs on the administration machine.
    pub hosts: Vec<String>,
    /// The shell script.
    pub commands: String,
    /// The expected output, if the page shows it.
    pub expected: Option<ExpectedOutput>,
    /// Whether this step is an alternative to the previous one.
    pub is_alternative: bool,
}

/// The output that a page shows for a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ExpectedOutput {
    /// The pattern that the output must match.
    pub text: String,
    /// Whether the step is repeated until its output matches.
    pub is_eventual: bool,
}

/// The folders of the manual that have procedures.
const FOLDERS: [&str; 2] = ["jobs", "operate"];
/// The pages on which every `console` block belongs to a procedure.
const FULLY_TESTED: [&str; 7] = [
    "operate/archive.md",
    "operate/disks.md",
    "operate/from-etcd.md",
    "operate/install.md",
    "operate/restore.md",
    "operate/secure-cluster.md",
    "operate/tls.md",
];
/// The paragraphs that introduce a step's output.
const SEE: &str = "You see:";
const SEE_SOON: &str = "Soon you see:";

fn manual() -> PathBuf {
    testkit::binaries::root().join("docs")
}

/// Returns the link and the text of each section and subsection of a page.
fn sections(page: &str) -> Vec<(String, String)> {
    let text = std::fs::read_to_string(manual().join(page)).unwrap_or_else(|error| panic!("{page}: {error}"));
    let text = text.replace("\n### ", "\n## ");
    let sections = text.split("\n## ").skip(1).filter_map(|section| section.split_once('\n'));
    let link = |heading: &str| format!("{page}#{}", heading.to_lowercase().replace(' ', "-"));
    sections.map(|(heading, text)| (link(heading), text.to_owned())).collect()
}

/// Returns the text of the section `PAGE#ANCHOR`.
pub(crate) fn section(link: &str) -> String {
    let (page, _) = link.split_once('#').expect("a link has an anchor");
    let found = sections(page).into_iter().find(|(other, _)| other == link);
    let (_, text) = found.unwrap_or_else(|| panic!("the manual has no section {link}"));
    text
}

/// Returns the links of all sections that name a machine for a step, or show a step's output.
pub(crate) fn procedures() -> Vec<String> {
    let pages = FOLDERS.iter().flat_map(|folder| {
        let entries = std::fs::read_dir(manual().join(folder)).unwrap();
        entries.map(move |entry| format!("{folder}/{}", entry.unwrap().file_name().to_string_lossy()))
    });
    let belongs_to_procedure = |link: &str, block: &Block| match block.kind.as_str() {
        "console" if FULLY_TESTED.iter().any(|page| link.starts_with(page)) => true,
        "sh" | "console" => !named_hosts(&block.intro).is_empty(),
        _ => [SEE, SEE_SOON].contains(&block.intro.as_str()),
    };
    let sections = pages.flat_map(|page| sections(&page));
    sections
        .filter(|(link, text)| blocks(text).iter().any(|block| belongs_to_procedure(link, block)))
        .map(|(link, _)| link)
        .collect()
}

/// Returns the text of the first fenced block whose language is `kind`.
pub(crate) fn block(page: &str, kind: &str) -> String {
    let found = blocks(page).into_iter().find(|block| block.kind == kind);
    found.unwrap_or_else(|| panic!("no block of {kind}")).text
}

/// Parses the steps of a section.
pub(crate) fn steps(page: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for Block { intro, kind, text } in blocks(page) {
        let step = |commands, expected| Step {
            hosts: named_hosts(&intro),
            commands,
            expected,
            is_alternative: intro.starts_with("Or "),
        };
        match kind.as_str() {
            "sh" => steps.push(step(text, None)),
            "console" => {
                let is_eventual = intro.contains("Wait until ");
                for (command, text) in commands_with_output(&text) {
                    steps.push(step(command, Some(ExpectedOutput { text, is_eventual })));
                }
            }
            "text" => {
                let is_eventual = intro == SEE_SOON;
                assert!(
                    is_eventual || intro == SEE,
                    "a text block follows {intro:?}, but must follow {SEE:?} or {SEE_SOON:?}"
                );
                let step = steps.last_mut().filter(|step| step.expected.is_none());
                step.expect("a text block must follow an sh block").expected =
                    Some(ExpectedOutput { text, is_eventual });
            }
            other => {
                panic!("a block of {other:?} is neither commands (sh, console) nor output (text)")
            }
        }
    }
    steps
}

/// Splits a `console` block. A backslash continues a command on the next line.
fn commands_with_output(block: &str) -> Vec<(String, String)> {
    let block = block.strip_prefix("$ ").expect("a console block starts with a command").replace("\\\n", "");
    let parts = block.split("\n$ ").map(|part| part.split_once('\n').unwrap_or((part, "")));
    parts.map(|(command, output)| (command.to_owned(), output.to_owned())).collect()
}

/// A fenced code block. `intro` is the paragraph before it, and `kind` is its language.
struct Block {
    intro: String,
    kind: String,
    text: String,
}

fn blocks(page: &str) -> Vec<Block> {
    let (mut blocks, mut intro) = (Vec::new(), String::new());
    let mut lines = page.lines().peekable();
    while let Some(line) = lines.next() {
        if let Some(kind) = line.strip_prefix("```") {
            let text: Vec<_> = lines.by_ref().take_while(|line| *line != "```").collect();
            let intro = std::mem::take(&mut intro);
            blocks.push(Block { intro, kind: kind.to_owned(), text: text.join("\n") });
        } else if !line.is_empty() {
            intro = if intro.is_empty() { line.to_owned() } else { format!("{intro} {line}") };
        } else if lines.peek().is_some_and(|next| !next.starts_with("```")) {
            // The paragraph has ended, and no block follows it.
            intro.clear();
        }
    }
    blocks
}

/// Returns the addresses of the hosts that the end of a paragraph names.
fn named_hosts(intro: &str) -> Vec<String> {
    let Some(intro) = intro.strip_suffix(':') else { return Vec::new() };
    let intro = intro.replace("all three hosts", &HOSTS.join(", "));
    let mut words: Vec<_> = intro.split([' ', ',']).filter(|word| !["", "and"].contains(word)).collect();
    // Take the addresses from the end. They name the hosts only if "on" precedes them.
    let mut hosts = Vec::new();
    while let Some(address) = words.pop_if(|word| word.parse::<Ipv4Addr>().is_ok()) {
        hosts.insert(0, address.to_owned());
    }
    if matches!(words.last(), Some(&("On" | "on"))) { hosts } else { Vec::new() }
}

#[test]
fn sh_blocks_are_parsed_with_their_hosts_output_and_alternatives() {
    let page = "Words.\n\nMore\nwords, on all three hosts:\n\n```sh\na\nb\n```\n\nYou see:\n\n```text\nc\n```\n\nOr d:\n\n```sh\nd\n```\n";
    let first = Step {
        hosts: HOSTS.map(str::to_owned).to_vec(),
        commands: "a\nb".into(),
        expected: Some(ExpectedOutput { text: "c".into(), is_eventual: false }),
        is_alternative: false,
    };
    let second = Step { hosts: vec![], commands: "d".into(), expected: None, is_alternative: true };
    assert_eq!(steps(page), [first, second]);
}

#[test]
fn each_command_of_a_console_block_is_a_step() {
    let page = "Wait until it works, on 10.0.0.2 and 10.0.0.3:\n\n```console\n$ a \\\nb\n$ c\nd\ne\n```\n";
    let step = |commands: &str, text: &str| Step {
        hosts: vec!["10.0.0.2".into(), "10.0.0.3".into()],
        commands: commands.into(),
        expected: Some(ExpectedOutput { text: text.into(), is_eventual: true }),
        is_alternative: false,
    };
    assert_eq!(steps(page), [step("a b", ""), step("c", "d\ne")]);
}
