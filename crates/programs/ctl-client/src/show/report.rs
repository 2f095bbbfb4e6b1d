//! Lays out a verdict, the lines that explain it, and a table.

use std::io;

use console::measure_text_width;

use super::{
    style::{Terminal, Tone},
    table::Table,
    text::one_line,
};

/// A report that `--watch` can draw in place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The first line.
    pub verdict: String,
    /// The colour of that line.
    pub tone: Option<Tone>,
    /// The lines below it.
    pub details: Vec<String>,
    /// The table that follows after an empty line.
    pub table: Option<Table>,
}

impl Report {
    pub(super) fn print(&self) -> io::Result<()> {
        super::batch::write((self.layout(Terminal::of_stdout()).join("\n") + "\n").as_bytes())
    }

    pub(super) fn layout(&self, terminal: Option<Terminal>) -> Vec<String> {
        let verdict = one_line(&self.verdict);
        let mut lines = vec![terminal.map(|it| it.paint(self.tone, &verdict)).unwrap_or(verdict)];
        let width = terminal.map_or(usize::MAX, |terminal| terminal.width);
        lines.extend(self.details.iter().flat_map(|line| wrapped(&one_line(line), width)));
        if let Some(table) = &self.table {
            lines.push(String::new());
            lines.extend(table.layout(terminal));
        }
        lines
    }
}

/// Breaks a line at spaces, because a watch cuts off what exceeds the terminal. Continuations are indented.
fn wrapped(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if measure_text_width(line) + measure_text_width(word) < width => {
                *line += &format!(" {word}");
            }
            Some(_) => lines.push(format!("  {word}")),
            None => lines.push(word.to_owned()),
        }
    }
    lines
}
