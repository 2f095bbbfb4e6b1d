//! Renders a button that calls the REST API. `actions.js` sends the request that its attributes describe.
//!
//! A new route needs a rule in `changes.js`, and a new button an entry in `console/tests/controls.js`.

use maud::{Output, ToHtml, html};

/// A button and its request.
#[derive(Debug, Default)]
pub(in crate::console) struct Action {
    pub label: &'static str,
    pub method: &'static str,
    pub url: String,
    /// What the request applies to. It completes the label for screen readers and in dialogs.
    pub subject: String,
    /// The consequence that the user must confirm. Empty for none.
    pub confirm: String,
    /// The notice after a success.
    pub done: String,
    /// The page to open after a success.
    pub next: Option<String>,
    /// `forced-removal` lists the affected jobs before the request, and `check` lists the findings after it.
    pub report: Option<&'static str>,
}

impl ToHtml for Action {
    fn append_html_to(&self, output: &mut Output) {
        let confirm = Some(&self.confirm).filter(|text| !text.is_empty());
        output.push(html! {
            button.risky[confirm.is_some()] type="button" aria-label={ (self.label) ": " (self.subject) }
                data-method=(self.method) data-url=(self.url) data-confirm=[confirm] data-done=(self.done)
                data-next=[&self.next] data-report=[self.report] { (self.label) }
        });
    }
}
