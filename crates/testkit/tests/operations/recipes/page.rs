//! Reads a procedure of the manual as steps. A procedure is the text between two headings, with these conventions:
//!
//! - Each `$` command of a `console` block is a step. The lines after it are its whole output, in which `...` matches anything.
//! - Each `sh` block is one step. Its output is checked only if a `text` block follows, after "You see:" or "Soon you see:".
//! - An indented block is not run.
//! - If the paragraph before a block ends with "on 10.0.0.1 and 10.0.0.2:" or "on all three hosts:", its steps run on those
//!   hosts, one host after the other.
//! - If that paragraph starts with "Or ", the step is an alternative to the previous one.
//! - If that paragraph contains "Wait until ", and after "Soon you see:", the step is repeated until its output matches.
//! - A step must succeed, unless its output shows an error of `metactl`.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use super::site::HOSTS;

/// Commands that are given together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// The machines, if it matters.
    pub on: Vec<String>,
    /// The commands.
    pub commands: String,
    /// What they print, if the page shows it.
    pub shows: Option<Shown>,
    /// It can be done in the place of the step before.
    pub instead: bool,
}

/// What a page shows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shown {
    /// The text.
    pub text: String,
    /// Not at once.
    pub soon: bool,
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
pub fn section(link: &str) -> String {
    let (page, _) = link.split_once('#').expect("a link has an anchor");
    let found = sections(page).into_iter().find(|(other, _)| other == link);
    found.unwrap_or_else(|| panic!("the manual has no section {link}")).1
}

/// Returns the links of all sections that name a machine for a step, or show a step's output.
pub fn procedures() -> Vec<String> {
    let pages = FOLDERS.iter().flat_map(|folder| {
        let entries = std::fs::read_dir(manual().join(folder)).unwrap();
        entries.map(move |entry| format!("{folder}/{}", entry.unwrap().file_name().to_string_lossy()))
    });
    let is_marked = |link: &str, block: &Block| match block.kind.as_str() {
        "console" if FULLY_TESTED.iter().any(|page| link.starts_with(page)) => true,
        "sh" | "console" => !machines(&block.lead).is_empty(),
        _ => [SEE, SEE_SOON].contains(&block.lead.as_str()),
    };
    let sections = pages.flat_map(|page| sections(&page));
    sections
        .filter(|(link, text)| blocks(text).iter().any(|block| is_marked(link, block)))
        .map(|(link, _)| link)
        .collect()
}

/// The first block of a kind.
pub fn block(page: &str, kind: &str) -> String {
    let found = blocks(page).into_iter().find(|block| block.kind == kind);
    found.unwrap_or_else(|| panic!("no block of {kind}")).text
}

/// The steps of a section.
pub fn steps(page: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for Block { lead, kind, text } in blocks(page) {
        let step =
            |commands, shows| Step { on: machines(&lead), commands, shows, instead: lead.starts_with("Or ") };
        match kind.as_str() {
            "sh" => steps.push(step(text, None)),
            "console" => {
                let soon = lead.contains("Wait until ");
                for (command, text) in commands_with_output(&text) {
                    steps.push(step(command, Some(Shown { text, soon })));
                }
            }
            "text" => {
                let soon = lead == SEE_SOON;
                assert!(soon || lead == SEE, "what is shown after {lead:?}?");
                let step = steps.last_mut().filter(|step| step.shows.is_none());
                step.expect("commands come before what they print").shows = Some(Shown { text, soon });
            }
            other => {
                panic!("a block of {other:?} is neither commands (sh, console) nor what they print (text)")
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

/// Text between fences, and the paragraph before it.
struct Block {
    lead: String,
    kind: String,
    text: String,
}

fn blocks(page: &str) -> Vec<Block> {
    let (mut blocks, mut lead) = (Vec::new(), String::new());
    let mut lines = page.lines().peekable();
    while let Some(line) = lines.next() {
        if let Some(kind) = line.strip_prefix("```") {
            let text: Vec<_> = lines.by_ref().take_while(|line| *line != "```").collect();
            let lead = std::mem::take(&mut lead);
            blocks.push(Block { lead, kind: kind.to_owned(), text: text.join("\n") });
        } else if !line.is_empty() {
            lead = if lead.is_empty() { line.to_owned() } else { format!("{lead} {line}") };
        } else if lines.peek().is_some_and(|next| !next.starts_with("```")) {
            lead.clear();
        }
    }
    blocks
}

/// Returns the addresses of the hosts that the end of a paragraph names.
fn machines(lead: &str) -> Vec<String> {
    let Some(lead) = lead.strip_suffix(':') else { return Vec::new() };
    let lead = lead.replace("all three hosts", &HOSTS.join(", "));
    let is_machine = |word: &str| word.parse::<Ipv4Addr>().is_ok();
    let mut words = lead.rsplit([' ', ',']).filter(|word| !["", "and"].contains(word)).peekable();
    let mut machines: Vec<_> = std::iter::from_fn(|| words.next_if(|word| is_machine(word))).collect();
    machines.reverse();
    match words.next() {
        Some("On" | "on") => machines.into_iter().map(str::to_owned).collect(),
        _ => Vec::new(),
    }
}

#[test]
fn a_page_is_read_as_a_person_reads_it() {
    let page = "Words.\n\nMore\nwords, on all three hosts:\n\n```sh\na\nb\n```\n\nYou see:\n\n```text\nc\n```\n\nOr d:\n\n```sh\nd\n```\n";
    let first = Step {
        on: HOSTS.map(str::to_owned).to_vec(),
        commands: "a\nb".into(),
        shows: Some(Shown { text: "c".into(), soon: false }),
        instead: false,
    };
    let second = Step { on: vec![], commands: "d".into(), shows: None, instead: true };
    assert_eq!(steps(page), [first, second]);
}

#[test]
fn each_command_of_a_console_block_is_a_step() {
    let page = "Wait until it works, on 10.0.0.2 and 10.0.0.3:\n\n```console\n$ a \\\nb\n$ c\nd\ne\n```\n";
    let step = |commands: &str, text: &str| Step {
        on: vec!["10.0.0.2".into(), "10.0.0.3".into()],
        commands: commands.into(),
        shows: Some(Shown { text: text.into(), soon: true }),
        instead: false,
    };
    assert_eq!(steps(page), [step("a b", ""), step("c", "d\ne")]);
}
