//! Renders the layout and the elements that pages share. maud escapes every value, and nothing here bypasses that.

mod action;
pub(super) mod attempts;
pub(super) mod chart;
pub(super) mod format;
mod layout;
pub(super) mod node_parts;
pub(super) mod operators;
pub(super) mod package_parts;
mod paging;
pub(super) mod repeat_parts;
mod state;
mod widgets;

pub(super) use action::Action;
pub(super) use layout::{Page, Section};
pub(super) use paging::{PAGE_ROWS, Paging, cursor_links};
pub(super) use state::{Tone, badge, callout};
pub(super) use widgets::{
    arguments_field, card, empty, fact, field, labels, meter, pairs, script, table, tabs, team_field,
    upload_footer,
};
