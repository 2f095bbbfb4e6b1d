//! Lays out tables.
//!
//! In a pipe, a row is one complete line, and columns are separated by at least two spaces. A table that is too wide for
//! a terminal wraps its long cells, then omits its optional columns, and as a last resort prints each row as a block of
//! fields. Identifiers are never split, so that they can be copied.

use std::io;

use comfy_table::{ColumnConstraint, ContentArrangement, ContentLineStyle, TableStyle, Width};
use console::{Alignment, measure_text_width, pad_str, truncate_str};

use super::{
    style::{Terminal, Tone},
    text::one_line,
};

/// The number of spaces between columns.
const GAP: usize = 2;
/// A cell without spaces is an identifier if it is at most this wide.
const MAX_IDENTIFIER_WIDTH: usize = 48;
/// A column that wraps keeps at least this width.
const MIN_WRAPPED_WIDTH: usize = 16;
/// A wider cell is truncated on a terminal.
const MAX_CELL_WIDTH: usize = 2000;
/// Separates the cells of a line until they are coloured. Cells contain no control characters.
const SEPARATOR: char = '\u{1f}';
/// The columns whose cells are coloured by [`Tone::of_state`].
const STATE_COLUMNS: [&str; 4] = ["STATE", "STATUS", "JOB-STATE", "HEALTH"];

/// A table with upper-case column names. An empty cell is `-`, and numbers and flags contain no spaces, so that scripts
/// can split the columns at whitespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Table {
    /// The column names, then the rows.
    lines: Vec<Vec<String>>,
    optional: Vec<String>,
    notes: Vec<String>,
}

impl Table {
    /// Creates a table. Each row has one cell per column.
    pub fn new(columns: &[&str], rows: Vec<Vec<String>>) -> Self {
        let cell = |text: String| if text.is_empty() { "-".to_owned() } else { one_line(&text) };
        let head = columns.iter().map(|column| column.to_uppercase()).collect();
        let rows = rows.into_iter().map(|row| row.into_iter().map(cell).collect());
        Self { lines: std::iter::once(head).chain(rows).collect(), optional: Vec::new(), notes: Vec::new() }
    }

    /// Names the columns that a narrow terminal may omit, least important first.
    pub fn optional(self, columns: &[&str]) -> Self {
        Self { optional: columns.iter().map(|column| column.to_uppercase()).collect(), ..self }
    }

    /// Adds a line that is printed to stderr after the table.
    pub fn note(mut self, text: impl AsRef<str>) -> Self {
        self.notes.push(one_line(text.as_ref()));
        self
    }

    /// Prints the table to stdout, and its notes to stderr.
    pub fn print(&self) -> io::Result<()> {
        super::batch::write(self.render().as_bytes())?;
        self.notes.iter().for_each(|note| eprintln!("{note}"));
        Ok(())
    }

    /// Lays out the table for stdout. Each line ends with a newline.
    pub fn render(&self) -> String {
        self.layout(Terminal::of_stdout()).iter().map(|line| format!("{line}\n")).collect()
    }

    pub(super) fn notes(&self) -> &[String] {
        &self.notes
    }

    /// Returns the table without the column of that upper-case name.
    pub(super) fn without(mut self, name: &str) -> Self {
        if let Some(column) = self.lines[0].iter().position(|it| it == name) {
            for line in &mut self.lines {
                line.remove(column);
            }
        }
        self
    }

    pub(super) fn layout(&self, terminal: Option<Terminal>) -> Vec<String> {
        let Some(terminal) = terminal else { return self.padded() };
        let (mut table, mut optional) = (self.clone(), self.optional.iter());
        while table.min_width() > terminal.width {
            match optional.next() {
                Some(name) => table = table.without(name),
                None if self.lines.len() == 1 => break,
                None => return self.blocks(terminal),
            }
        }
        table.wrapped(terminal)
    }

    fn cells(&self, column: usize) -> impl Iterator<Item = &str> {
        self.lines.iter().map(move |line| line[column].as_str())
    }

    fn width(&self, column: usize) -> usize {
        self.cells(column).map(measure_text_width).max().unwrap_or(0)
    }

    /// Returns the least width at which the column splits no identifier.
    fn min_column_width(&self, column: usize) -> usize {
        let needed = |cell: &str| match measure_text_width(cell) {
            width if width <= MAX_IDENTIFIER_WIDTH && !cell.contains(' ') => width,
            width => width.min(MIN_WRAPPED_WIDTH),
        };
        self.cells(column).map(needed).max().unwrap_or(0)
    }

    fn min_width(&self) -> usize {
        let widths = (0..self.lines[0].len()).map(|column| self.min_column_width(column) + GAP);
        widths.sum::<usize>().saturating_sub(GAP)
    }

    /// Lays out one line per row, at any width. comfy-table would wrap a cell at 65,535 columns.
    fn padded(&self) -> Vec<String> {
        let widths: Vec<_> = (0..self.lines[0].len()).map(|column| self.width(column) + GAP).collect();
        let padded = |line: &Vec<String>| {
            let cells = line.iter().zip(&widths);
            let text: String =
                cells.map(|(cell, width)| pad_str(cell, *width, Alignment::Left, None)).collect();
            text.trim_end().to_owned()
        };
        self.lines.iter().map(padded).collect()
    }

    fn wrapped(&self, terminal: Terminal) -> Vec<String> {
        let narrow = |width: usize| u16::try_from(width).unwrap_or(u16::MAX);
        let mut table = comfy_table::Table::new();
        table
            .load_style(TableStyle::new().content_lines(ContentLineStyle::none().junction(SEPARATOR)))
            .set_content_arrangement(ContentArrangement::Dynamic)
            // The last column's padding is trimmed.
            .set_width(narrow(terminal.width + 1));
        for line in &self.lines {
            table.add_row(line.iter().map(|cell| truncate_str(cell, MAX_CELL_WIDTH, "...")));
        }
        for (index, column) in table.column_iter_mut().enumerate() {
            let min = self.min_column_width(index);
            column.set_padding((0, 1)).set_constraint(match min == self.width(index) {
                true => ColumnConstraint::ContentWidth,
                false => ColumnConstraint::LowerBoundary(Width::Fixed(narrow(min + 1))),
            });
        }
        let painted = |(number, line): (usize, String)| {
            let cells = line.split(SEPARATOR).enumerate().map(|(column, cell)| {
                let text = cell.trim_end();
                let tone = if number == 0 { Some(Tone::Strong) } else { self.tone(column, text) };
                terminal.paint(tone, text) + &cell[text.len()..]
            });
            cells.collect::<Vec<_>>().join(" ").trim_end().to_owned()
        };
        table.lines().enumerate().map(painted).collect()
    }

    /// Lays out each row as one line per column, with an empty line between rows.
    fn blocks(&self, terminal: Terminal) -> Vec<String> {
        let names = &self.lines[0];
        let width = names.iter().map(String::len).max().unwrap_or(0) + GAP;
        let block = |row: &Vec<String>| {
            let field = |(column, cell): (usize, &String)| {
                let name = terminal.paint(Some(Tone::Strong), &format!("{:width$}", names[column]));
                name + &terminal.paint(self.tone(column, cell), &truncate_str(cell, MAX_CELL_WIDTH, "..."))
            };
            row.iter().enumerate().map(field).collect::<Vec<_>>()
        };
        self.lines[1..].iter().map(block).collect::<Vec<_>>().join(&String::new())
    }

    fn tone(&self, column: usize, cell: &str) -> Option<Tone> {
        Tone::of_state(cell).filter(|_| STATE_COLUMNS.contains(&self.lines[0][column].as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "0123456789abcdef0123456789abcdef";
    const REASON: &str = "waiting for 4 free slots on one node that can run this job";

    fn jobs() -> Table {
        let rows = [[ID, "FAILED", "日本語の名前", REASON], ["b", "RUNNING", "FAILED", ""]];
        let rows = rows.iter().map(|row| row.map(str::to_owned).to_vec()).collect();
        Table::new(&["job", "state", "name", "waiting"], rows).optional(&["name"])
    }

    fn on_terminal(table: &Table, width: usize) -> Vec<String> {
        table.layout(Some(Terminal { width, height: 24, has_colour: false }))
    }

    #[test]
    fn piped_rows_are_complete_and_aligned_by_display_width() {
        let expected = [
            format!("{:32}  STATE    NAME          WAITING", "JOB"),
            format!("{ID}  FAILED   日本語の名前  {REASON}"),
            format!("{:32}  RUNNING  FAILED        -", "b"),
        ];
        assert_eq!(jobs().layout(None), expected);
        assert_eq!(on_terminal(&jobs(), 200), expected);
        let long = "x ".repeat(40_000) + "x";
        let table = Table::new(&["a", "b"], vec![vec![long.clone(), "y".to_owned()]]);
        assert_eq!(table.layout(None)[1], format!("{long}  y"));
        assert!(on_terminal(&table, 80).iter().all(|line| line.len() <= 80));
    }

    #[test]
    fn a_table_fits_every_width_and_keeps_identifiers_whole() {
        for width in 59..130 {
            let lines = on_terminal(&jobs(), width);
            assert!(lines.iter().all(|line| measure_text_width(line) <= width), "{width}: {lines:#?}");
            assert!(lines[1].starts_with(ID), "{width}: {lines:#?}");
            assert_eq!(lines[0].contains("NAME"), width >= 73, "{width}: {lines:#?}");
            let text = lines.join(" ");
            assert!(REASON.split(' ').all(|word| text.contains(word)), "{width}: {lines:#?}");
        }
    }

    #[test]
    fn rows_become_blocks_when_the_columns_cannot_fit() {
        let lines = on_terminal(&jobs(), 58);
        assert_eq!(lines[..2], [format!("JOB      {ID}"), "STATE    FAILED".to_owned()]);
        assert_eq!((lines.len(), lines[4].as_str()), (9, ""));
        assert_eq!(on_terminal(&Table::new(&["job", "state"], Vec::new()), 1), ["JOB  STATE"]);
    }

    #[test]
    fn only_headings_and_states_are_coloured() {
        let lines = jobs().layout(Some(Terminal { width: 200, height: 24, has_colour: true }));
        assert!(lines[0].starts_with("\u{1b}[1mJOB\u{1b}[0m "), "{lines:?}");
        assert!(lines[1].contains("  \u{1b}[31mFAILED\u{1b}[0m   日"), "{lines:?}");
        assert!(lines[2].contains("\u{1b}[32mRUNNING\u{1b}[0m  FAILED  "), "{lines:?}");
    }
}
