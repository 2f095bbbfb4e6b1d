//! Detects what the terminal supports, and colours text for it.

use std::io::{self, IsTerminal as _};

use console::{Style, Term};

/// The properties of the terminal that stdout is connected to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Terminal {
    /// The width in columns.
    pub width: usize,
    /// The height in lines.
    pub height: usize,
    /// Whether to use colour. `NO_COLOR` and `TERM=dumb` turn it off.
    pub has_colour: bool,
}

impl Terminal {
    /// Returns `None` if stdout is a pipe or a file. A terminal that reports no size has no limits.
    pub(crate) fn of_stdout() -> Option<Self> {
        io::stdout().is_terminal().then(|| {
            let (height, width) = Term::stdout().size_checked().unwrap_or((u16::MAX, u16::MAX));
            let has_colour =
                has_escapes() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
            Self { width: width.into(), height: height.into(), has_colour }
        })
    }

    /// Colours `text`, if there is a tone and the terminal has colour.
    pub(crate) fn paint(self, tone: Option<Tone>, text: &str) -> String {
        match tone {
            Some(tone) if self.has_colour => tone.style().force_styling(true).apply_to(text).to_string(),
            _ => text.to_owned(),
        }
    }
}

/// Whether `TERM` names a terminal that interprets escape sequences.
pub(crate) fn has_escapes() -> bool {
    std::env::var_os("TERM").is_some_and(|name| !name.is_empty() && name != "dumb")
}

/// The meaning that a colour conveys. The text always conveys it too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tone {
    /// Working or successful: green.
    Good,
    /// In transition or impaired: yellow.
    Warning,
    /// Failed: red.
    Bad,
    /// A heading: bold.
    Strong,
}

impl Tone {
    /// Returns the tone of a state of a job, run, package, node, replica or cluster.
    pub fn of_state(state: &str) -> Option<Self> {
        match state.to_ascii_lowercase().as_str() {
            "healthy" | "leader" | "running" | "finished" | "ready" | "present" | "alive" => Some(Self::Good),
            "degraded" | "restarting" | "cancelling" | "canceled" | "suspended" | "removing" | "cordoned"
            | "draining" | "stopping" | "stopped" => Some(Self::Warning),
            "no quorum" | "unavailable" | "no leader" | "unhealthy" | "unreachable" | "failed"
            | "failing" | "lost" | "corrupt" => Some(Self::Bad),
            _ => None,
        }
    }

    fn style(self) -> Style {
        match self {
            Self::Good => Style::new().green(),
            Self::Warning => Style::new().yellow(),
            Self::Bad => Style::new().red(),
            Self::Strong => Style::new().bold(),
        }
    }
}
