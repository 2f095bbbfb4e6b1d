//! Reports progress on stderr: as one updating line on a terminal, and otherwise as plain lines.

use std::{
    io::{self, IsTerminal as _, Write as _},
    time::Duration,
};

use indicatif::{ProgressBar, ProgressStyle};

use super::{
    style::has_escapes,
    text::{one_line, plain, size},
};

const SPINNER: &str = "{spinner} {wide_msg}";
const BAR: &str = "[{bar:20}] {percent:>3}% {wide_msg}";
const TICK_INTERVAL: Duration = Duration::from_millis(120);

/// The progress of one operation. Dropping it clears the updating line.
pub struct Progress {
    /// The updating line and its template, while one is shown.
    shown: Option<(ProgressBar, &'static str)>,
    /// The last status that was printed as a plain line.
    printed: String,
    is_live: bool,
}

impl Default for Progress {
    fn default() -> Self {
        Self::new()
    }
}

impl Progress {
    /// Creates a reporter that has printed nothing yet.
    pub fn new() -> Self {
        Self { shown: None, printed: String::new(), is_live: io::stderr().is_terminal() && has_escapes() }
    }

    /// Whether stderr is a terminal that can update a line.
    pub fn is_live(&self) -> bool {
        self.is_live
    }

    /// Reports the current step. Without a terminal, it prints a line unless the step is unchanged.
    pub fn status(&mut self, text: impl AsRef<str>) {
        let text = one_line(text.as_ref());
        if self.is_live {
            self.bar(SPINNER).set_message(text);
        } else if text != self.printed {
            self.line(&text);
            self.printed = text;
        }
    }

    /// Reports that `done` of `total` bytes are transferred. Without a terminal, it prints nothing.
    pub fn bytes(&mut self, label: impl AsRef<str>, done: u64, total: u64) {
        self.fraction(format!("{} {} of {}", one_line(label.as_ref()), size(done), size(total)), done, total);
    }

    /// Like [`Self::bytes`], for a number of items.
    pub fn count(&mut self, label: &str, done: u64, total: u64) {
        self.fraction(format!("{label}: {done} of {total}"), done, total);
    }

    fn fraction(&mut self, text: String, done: u64, total: u64) {
        if self.is_live {
            let bar = self.bar(BAR);
            bar.update(|state| {
                state.set_len(total);
                state.set_pos(done);
            });
            bar.set_message(text);
        }
    }

    /// Prints a line that stays above the updating line.
    pub fn line(&self, text: impl AsRef<str>) {
        // A closed stderr must not fail the operation.
        let print = || drop(writeln!(io::stderr().lock(), "{}", plain(text.as_ref())));
        match &self.shown {
            Some((bar, _)) => bar.suspend(print),
            None => print(),
        }
    }

    /// Removes the updating line, so that other output can follow.
    pub fn clear(&mut self) {
        if let Some((bar, _)) = self.shown.take() {
            bar.finish_and_clear();
        }
    }

    fn bar(&mut self, template: &'static str) -> &ProgressBar {
        if self.shown.as_ref().is_some_and(|(_, shown)| *shown != template) {
            self.clear();
        }
        let start = || {
            let style = ProgressStyle::with_template(template).expect("the template is valid");
            let bar = ProgressBar::no_length().with_style(style.tick_chars("|/-\\ ").progress_chars("=> "));
            bar.enable_steady_tick(TICK_INTERVAL);
            (bar, template)
        };
        &self.shown.get_or_insert_with(start).0
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}
