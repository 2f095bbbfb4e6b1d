//! Implements the `--watch` flag of lists.
//!
//! It polls, because the records of a busy cluster change far more often than a person can read, and ages change without
//! any write. A terminal shows the current list in place. A pipe receives the whole list again after each change.

use std::{
    io::{self, Write as _},
    time::Duration,
};

use clap::Args;
use console::truncate_str;
use serde_json::Value;
use tokio::time::sleep;

use super::{
    report::Report,
    style::{Terminal, has_escapes},
    table::Table,
    text::one_line,
};
use crate::{
    cli::Globals,
    exit::{CommandResult, Failure, OK, UNAVAILABLE},
};

/// The pause between two reads.
const INTERVAL: Duration = Duration::from_secs(1);

/// The output of a list at one time.
#[derive(Debug, Clone, PartialEq)]
pub enum Frame {
    /// One line of JSON.
    Json(Value),
    /// One line of JSON that is already serialized.
    JsonText(String),
    /// A table. A change in its column `age` alone does not print it again to a pipe.
    Table(Table),
    /// A verdict with its details.
    Report(Report),
}

impl Frame {
    fn print(&self) -> io::Result<()> {
        match self {
            Self::Json(value) => writeln!(io::stdout().lock(), "{value}"),
            Self::JsonText(text) => writeln!(io::stdout().lock(), "{text}"),
            Self::Table(table) => table.print(),
            Self::Report(report) => report.print(),
        }
    }

    fn without_ages(self) -> Self {
        match self {
            other @ (Self::Json(_) | Self::JsonText(_) | Self::Report(_)) => other,
            Self::Table(table) => Self::Table(table.without("AGE")),
        }
    }
}

/// The `--watch` flag.
#[derive(Debug, Clone, Copy, Args)]
#[group(skip)]
pub struct Watch {
    /// Keep running, and show the list again when it changes.
    #[arg(short, long)]
    watch: bool,
}

impl Watch {
    /// Prints what `read` returns: once, or with `--watch` until the process is interrupted. A watch continues through
    /// an outage, but a failure of the first read ends it, so that a wrong address fails immediately.
    pub async fn run(
        &self,
        globals: &Globals,
        mut read: impl AsyncFnMut() -> Result<Frame, Failure>,
    ) -> CommandResult {
        let mut frame = read().await?;
        if !self.watch {
            frame.print()?;
            return Ok(OK);
        }
        let (mut screen, mut outage) = (Screen::default(), None);
        loop {
            match (&frame, Terminal::of_stdout().filter(|_| has_escapes())) {
                (Frame::Table(table), Some(terminal)) => {
                    screen.draw(terminal, table.layout(Some(terminal)), table.notes(), outage.as_deref())?;
                }
                (Frame::Report(report), Some(terminal)) => {
                    screen.draw(terminal, report.layout(Some(terminal)), &[], outage.as_deref())?;
                }
                _ => screen.append(&frame, outage.as_deref(), globals.json())?,
            }
            sleep(INTERVAL).await;
            match read().await {
                Ok(next) => (frame, outage) = (next, None),
                Err(failure) if failure.code == UNAVAILABLE => {
                    outage = Some(format!("warning: {}; retrying", one_line(&failure.to_string())));
                }
                Err(failure) => return Err(failure),
            }
        }
    }
}

/// What a watch has printed so far.
#[derive(Default)]
struct Screen {
    last: Option<Frame>,
    is_cleared: bool,
    is_outage_reported: bool,
}

impl Screen {
    /// Overwrites the terminal from its top left corner, with as many lines as fit.
    fn draw(
        &mut self,
        terminal: Terminal,
        mut lines: Vec<String>,
        notes: &[String],
        outage: Option<&str>,
    ) -> io::Result<()> {
        let mut footer: Vec<_> = notes.iter().cloned().chain(outage.map(str::to_owned)).collect();
        // The last line holds the cursor.
        let capacity = terminal.height.saturating_sub(footer.len() + 1).max(2);
        if lines.len() > capacity {
            let omitted = lines.drain(capacity - 1..).count();
            footer.insert(0, format!("{omitted} more lines do not fit"));
        }
        let mut text = if self.is_cleared { "\x1b[H" } else { "\x1b[H\x1b[2J" }.to_owned();
        self.is_cleared = true;
        for line in lines.iter().chain(&footer) {
            text += &format!("\x1b[K{}\n", truncate_str(line, terminal.width, "..."));
        }
        let mut out = io::stdout().lock();
        write!(out, "{text}\x1b[J")?;
        out.flush()
    }

    /// Prints the frame if it has changed. An empty line separates tables.
    fn append(&mut self, frame: &Frame, outage: Option<&str>, is_json: bool) -> io::Result<()> {
        if let Some(outage) = outage.filter(|_| !self.is_outage_reported) {
            eprintln!("{outage}");
        }
        self.is_outage_reported = outage.is_some();
        let compared = frame.clone().without_ages();
        match self.last.replace(compared.clone()) {
            Some(last) if last == compared => return Ok(()),
            Some(_) if !is_json => writeln!(io::stdout().lock())?,
            _ => {}
        }
        frame.print()
    }
}
