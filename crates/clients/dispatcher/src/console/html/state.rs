//! Renders states. Each has a symbol and a word, so that none depends on its colour.

use maud::{Html, html};

/// What a state means to the user.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::console) enum Tone {
    Bad,
    Warning,
    Waiting,
    Active,
    Good,
    Neutral,
}

impl Tone {
    /// Classifies the state of a job, an attempt, a deployment, a schedule, a package, a copy, a node, a replica or
    /// the cluster.
    pub(crate) fn of(state: &str) -> Self {
        match state.to_ascii_lowercase().as_str() {
            "finished" | "ready" | "present" | "healthy" | "scheduled" | "leader" | "follower" => Self::Good,
            "running" | "active" | "creating" | "fetching" => Self::Active,
            "initializing" | "restarting" | "cancelling" | "waiting" | "removing" | "purging"
            | "cordoned" | "draining" | "stopping" | "learner" | "starting" | "upgrading" | "suspending"
            | "deleting" | "pending" => Self::Waiting,
            "rolling-back" | "degraded" | "offline" | "no leader" | "bottleneck" => Self::Warning,
            "blocked" | "failing" | "failed" | "lost" | "corrupt" | "unreadable" | "unreachable"
            | "unhealthy" | "no quorum" | "unavailable" | "nospace" => Self::Bad,
            _ => Self::Neutral,
        }
    }

    pub(crate) fn class(self) -> &'static str {
        match self {
            Self::Bad => "bad",
            Self::Warning => "warning",
            Self::Waiting => "waiting",
            Self::Active => "active",
            Self::Good => "good",
            Self::Neutral => "neutral",
        }
    }

    fn path(self) -> &'static str {
        match self {
            Self::Bad => "M4 4l8 8M12 4l-8 8",
            Self::Warning => "M8 2l6.5 11.5h-13zM8 7v2M8 11.4v.1",
            Self::Waiting => "M8 2a6 6 0 100 12A6 6 0 008 2M8 5v3l2 1.5",
            Self::Active => "M5 3.5l7 4.5-7 4.5z",
            Self::Good => "M3 8.5l3.5 3.5L13 4.5",
            Self::Neutral => "M4 8h8",
        }
    }
}

/// Renders the symbol of a tone. It is decorative: the caller adds the word.
fn symbol(tone: Tone) -> Html {
    html! { svg.symbol.(tone.class()) viewBox="0 0 16 16" aria-hidden="true" { path d=(tone.path()) {} } }
}

pub(in crate::console) fn badge(state: &str) -> Html {
    let tone = Tone::of(state);
    html! { span.badge.(tone.class()) { (symbol(tone)) span { (state.to_ascii_lowercase()) } } }
}

/// Renders the message that a page leads with.
pub(in crate::console) fn callout(tone: Tone, title: &str, content: Html) -> Html {
    html! { div #callout .callout.(tone.class()) { (symbol(tone)) div { h2 { (title) } (content) } } }
}
