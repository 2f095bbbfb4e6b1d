//! Splits long lists into pages, whose position is in the URL.

use maud::{Html, html};

use super::format::number;
use crate::console::context::Context;

/// The rows in one page of a table.
pub(in crate::console) const PAGE_ROWS: usize = 25;

/// One page of a list that is in memory.
pub(in crate::console) struct Paging<'a, T> {
    pub rows: &'a [T],
    pub links: Html,
}

impl<'a, T> Paging<'a, T> {
    /// Selects the page whose number is in `parameter`, or the last one if the list has become shorter.
    pub(crate) fn of(context: &Context, parameter: &str, all: &'a [T]) -> Self {
        let last = all.len().div_ceil(PAGE_ROWS).max(1);
        let page =
            context.params.text(parameter).and_then(|text| text.parse().ok()).unwrap_or(1).clamp(1, last);
        let (start, end) = ((page - 1) * PAGE_ROWS, all.len().min(page * PAGE_ROWS));
        let url = |page: usize| context.here_with(parameter, page.to_string());
        let links = html! {
            @if last > 1 {
                div.pager {
                    span.muted { (start + 1) "–" (end) " of " (number(all.len() as u64)) }
                    @if page > 1 { a.button rel="prev" href=(url(page - 1)) { "Previous" } }
                    @if page < last { a.button rel="next" href=(url(page + 1)) { "Next" } }
                }
            }
        };
        Self { rows: &all[start..end], links }
    }
}

/// Renders the links of a list that is read from the store by the parameter `cursor`.
pub(in crate::console) fn cursor_links(
    context: &Context,
    next: Option<&[u8]>,
    [first, more]: [&str; 2],
) -> Html {
    let is_first = context.params.bytes("cursor").is_none();
    html! {
        @if !is_first || next.is_some() {
            div.pager {
                @if !is_first { a.button href=(context.here_with("cursor", "")) { (first) } }
                @if let Some(next) = next { a.button rel="next" href=(context.here_with("cursor", next)) { (more) } }
            }
        }
    }
}
