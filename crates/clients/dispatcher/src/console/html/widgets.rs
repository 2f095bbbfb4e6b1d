//! Renders cards, tables, form fields and other small elements.

use std::collections::BTreeMap;

use maud::{Html, ToHtml, html};
use records::record::UserRole;

use super::format::printable;
use crate::console::context::Context;

/// Renders a titled section. `aside` stands beside the title. A refresh matches sections by `id`.
pub(in crate::console) fn card(id: &str, title: &str, aside: Html, content: Html) -> Html {
    html! { section.card id=(id) { header { h2 { (title) } (aside) } (content) } }
}

/// Renders a table. A column whose name starts with `~` is hidden on narrow screens; its cells need the class `wide`.
pub(in crate::console) fn table(name: &str, columns: &[&str], rows: Html) -> Html {
    html! {
        div.scroll role="region" aria-label=(name) tabindex="0" {
            table {
                thead { tr { @for column in columns {
                    th.wide[column.starts_with('~')] scope="col" { (column.trim_start_matches('~')) }
                } } }
                tbody { (rows) }
            }
        }
    }
}

/// Renders an empty state, with a command to try unless `command` is empty.
pub(in crate::console) fn empty(text: &str, command: &str) -> Html {
    html! { div.empty { p { (text) } @if !command.is_empty() { pre { code { (command) } } } } }
}

/// Renders one entry of a `dl.facts`.
pub(in crate::console) fn fact(name: &str, value: impl ToHtml) -> Html {
    html! { div { dt { (name) } dd { (value) } } }
}

pub(in crate::console) fn meter(name: &str, used: u64, total: u64, text: &str) -> Html {
    html! { span.meter { progress aria-label=(name) value=(used) max=(total.max(1)) {} span { (text) } } }
}

/// Renders labels as links to the runs that have them.
pub(in crate::console) fn labels(context: &Context, labels: &BTreeMap<String, String>) -> Html {
    html! {
        span.labels {
            @for (name, value) in labels {
                @let label = format!("{name}={value}");
                a href=(context.url_with("/ui/runs", &[("label", &label)])) { (printable(label.as_bytes(), &[])) }
            }
        }
    }
}

/// Renders each entry as `KEY=VALUE` on a line.
pub(in crate::console) fn pairs(map: &BTreeMap<String, String>) -> Html {
    html! { @for (key, value) in map { div { code { (printable(format!("{key}={value}").as_bytes(), &[])) } } } }
}

/// Renders the card with a run's script or with the `error` of reading it, or nothing for a JAR.
pub(in crate::console) fn script(text: Option<&str>, error: Option<&str>) -> Html {
    let content = match (text, error) {
        // Without `code`, a browser would drop a first line that is empty.
        (Some(text), _) => html! {
            pre.value tabindex="0" role="region" aria-label="Script text" { code { (printable(text.as_bytes(), &['\n', '\t'])) } }
        },
        (None, Some(error)) => empty(&format!("The script is not available: {error}."), ""),
        (None, None) => return html! {},
    };
    card("script", "Script", html! {}, content)
}

/// Renders links of which one is current. Each is its text, its URL, and whether it is the current one.
pub(in crate::console) fn tabs<'a>(
    name: &str,
    links: impl IntoIterator<Item = (&'a str, String, bool)>,
) -> Html {
    html! {
        nav.tabs aria-label=(name) {
            @for (text, url, is_current) in links { a href=(url) aria-current=[is_current.then_some("true")] { (text) } }
        }
    }
}

/// Renders a form's control with its label, and a hint unless that is empty.
pub(in crate::console) fn field(label: &str, hint: &str, control: Html) -> Html {
    html! { label.field { span { (label) } (control) @if !hint.is_empty() { small { (hint) } } } }
}

/// Renders the field of a run's arguments. `forms.js` shows below it how they are split.
pub(in crate::console) fn arguments_field(hint: &str, text: &str) -> Html {
    html! {
        div.field {
            (field("Arguments", hint, html! { textarea name="arguments" rows="2" spellcheck="false" { (text) } }))
            ol #argument-list aria-label="What main() gets" {}
        }
    }
}

/// Renders the choice of the team that gets what a form creates, or nothing if the user can work for none.
pub(in crate::console) fn team_field(context: &Context, chosen: Option<&str>) -> Html {
    let all = context.app.cached_teams().filter(|_| context.user.is_some()).unwrap_or_default();
    let names = all.iter().map(|(name, _)| name.as_str());
    let own: Vec<_> = names.filter(|name| context.actor.has_team_role(name, UserRole::Submitter)).collect();
    let control = html! {
        select name="team" {
            @if context.has_role(UserRole::Submitter) { option value="" { "none: it is yours" } }
            @for name in &own { option selected[chosen == Some(name)] { (name) } }
        }
    };
    html! { @if !own.is_empty() { (field("Team", "", control)) } }
}

/// Renders the end of a form that `forms.js` sends: its error, its button and the progress of its upload.
pub(in crate::console) fn upload_footer(button: &str, cancel_url: &str) -> Html {
    html! {
        p #form-error role="alert" {}
        div.actions {
            button.primary { (button) }
            a.button href=(cancel_url) { "Cancel" }
            span #upload .meter hidden { progress aria-label="Upload" {} span role="status" {} }
        }
        noscript { p { "This form needs JavaScript." } }
    }
}
