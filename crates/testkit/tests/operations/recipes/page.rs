//! A page of `docs/recipes` as steps: its blocks of commands, each with the machine it belongs on and what it prints.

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

/// Where the pages are.
pub fn folder() -> PathBuf {
    testkit::binaries::root().join("docs/recipes")
}

/// The text of a page.
pub fn text(name: &str) -> String {
    std::fs::read_to_string(folder().join(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// The first block of a kind.
pub fn block(page: &str, kind: &str) -> String {
    let found = blocks(page).into_iter().find(|block| block.kind == kind);
    found.unwrap_or_else(|| panic!("no block of {kind}")).text
}

/// The steps of a page.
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
                let soon = lead == "Soon you see:";
                assert!(soon || lead == "You see:", "what is shown after {lead:?}?");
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
