//! Reads a procedure of the manual as steps. A procedure is one `##` section, with these conventions:
//!
//! - Each `sh` block is a step. An indented block is not run.
//! - If the paragraph before it ends with "on r1 and r2:", the step runs on those machines, one after the other.
//! - If that paragraph starts with "Or ", the step is an alternative to the previous one.
//! - A `text` block after "You see:" is the step's whole output, in which `...` matches anything. After "Soon you see:", the
//!   step is repeated until it matches.
//! - A step must succeed, unless its output shows an error of `metactl`.

use std::path::PathBuf;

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
/// The paragraphs that introduce a step's output.
const SEE: &str = "You see:";
const SEE_SOON: &str = "Soon you see:";

fn manual() -> PathBuf {
    testkit::binaries::root().join("docs")
}

/// Returns the link and the text of each `##` section of a page.
fn sections(page: &str) -> Vec<(String, String)> {
    let text = std::fs::read_to_string(manual().join(page)).unwrap_or_else(|error| panic!("{page}: {error}"));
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
    let is_marked = |block: &Block| match block.kind.as_str() {
        "sh" => !machines(&block.lead).is_empty(),
        _ => [SEE, SEE_SOON].contains(&block.lead.as_str()),
    };
    let sections = pages.flat_map(|page| sections(&page));
    sections.filter(|(_, text)| blocks(text).iter().any(is_marked)).map(|(link, _)| link).collect()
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
        match kind.as_str() {
            "sh" => steps.push(Step {
                on: machines(&lead),
                commands: text,
                shows: None,
                instead: lead.starts_with("Or "),
            }),
            "text" => {
                let soon = lead == SEE_SOON;
                assert!(soon || lead == SEE, "what is shown after {lead:?}?");
                let step = steps.last_mut().filter(|step| step.shows.is_none());
                step.expect("commands come before what they print").shows = Some(Shown { text, soon });
            }
            other => panic!("a block of {other:?} is neither commands (sh) nor what they print (text)"),
        }
    }
    steps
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

/// `r2` and `r3` of a paragraph that ends with "on r2 and r3:".
fn machines(lead: &str) -> Vec<String> {
    let Some(lead) = lead.strip_suffix(':') else { return Vec::new() };
    let is_machine = |word: &str| word.len() == 2 && word.starts_with('r');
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
    let page = "Words.\n\nMore\nwords, on r1, r2 and r3:\n\n```sh\na\nb\n```\n\nYou see:\n\n```text\nc\n```\n\nOr d:\n\n```sh\nd\n```\n";
    let first = Step {
        on: ["r1", "r2", "r3"].map(str::to_owned).to_vec(),
        commands: "a\nb".into(),
        shows: Some(Shown { text: "c".into(), soon: false }),
        instead: false,
    };
    let second = Step { on: vec![], commands: "d".into(), shows: None, instead: true };
    assert_eq!(steps(page), [first, second]);
}
