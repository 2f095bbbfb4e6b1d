//! Collects the rows of one page, and converts a page to and from the body of `GET /records/runs` and `/records/jobs`.

use std::sync::Arc;

use kv_client::TypedKey as _;
use kv_types::{KeyValue, Revision};
use serde::{Deserialize, Serialize};

use super::cursor::Cursor;
use super::query::{Order, Query};
use super::record_set::partial_view;
use super::row::Row;
use crate::export::Export;
use crate::invariants::{Violation, unreadable};
use crate::keys::{NodeDrainKey, NodeKey};
use crate::rejection::Rejection;
use crate::view::View;

/// One page of a list.
#[derive(Debug, Clone)]
pub struct Page {
    /// The rows, in the list's order. A page that is not the last may be short, or even empty.
    pub rows: Vec<Row>,
    /// Where the next page starts, or `None` if this is the last.
    pub next: Option<Cursor>,
    /// The nodes and the records of the rows, for display. Other runs and jobs count as absent in it.
    pub view: View,
    /// The records of `view` that may be unreadable.
    unchecked: Vec<Arc<KeyValue>>,
}

impl Page {
    /// Returns all rows of `view` that meet the query's filter as one page, whatever their number. Scope:
    /// [`super::Kind::scope`].
    pub fn of_view(view: &View, query: &Query) -> Self {
        let mut collector = Collector::new(query, view, query.order == Order::Newest);
        collector.add(view, |_| true);
        collector.finish(None)
    }

    /// Describes the unreadable records that the page came across.
    pub fn unreadable(&self) -> Vec<Violation> {
        unreadable(&partial_view(0, self.unchecked.iter().cloned()))
    }

    /// Returns the page's records without the inputs of their runs.
    pub fn export(&self) -> ExportedPage {
        ExportedPage {
            records: Export::of_list(&self.view),
            cursor: self.next.as_ref().map(Cursor::to_string),
        }
    }
}

/// A page as a dispatcher sends it to a client that has no access to the store.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = RecordPage)]
pub struct ExportedPage {
    #[serde(flatten)]
    records: Export,
    /// The cursor of the next page, or null on the last page.
    cursor: Option<String>,
}

impl ExportedPage {
    /// Rebuilds the page that `query` asked for. With [`Order::Any`], its rows are ordered by id.
    pub fn into_page(self, query: &Query) -> Result<Page, Rejection> {
        let next = self.cursor.map(|cursor| cursor.parse()).transpose()?;
        Ok(Page { next, ..Page::of_view(&self.records.into_view(&query.kind.scope()), query) })
    }
}

/// Builds a page from batches of records, which arrive in the list's order.
pub(super) struct Collector<'a> {
    query: &'a Query,
    is_by_time: bool,
    revision: Revision,
    rows: Vec<Row>,
    /// The nodes, and the unreadable runs and jobs.
    unchecked: Vec<Arc<KeyValue>>,
}

impl<'a> Collector<'a> {
    pub(crate) fn new(query: &'a Query, nodes: &View, is_by_time: bool) -> Self {
        let prefixes = [NodeKey::PREFIX, NodeDrainKey::PREFIX];
        let unchecked =
            prefixes.iter().flat_map(|prefix| nodes.snapshot().scan(prefix.as_bytes())).cloned().collect();
        Self { query, is_by_time, revision: nodes.revision(), rows: Vec::new(), unchecked }
    }

    /// Adds the rows of `view` that meet the query and whose admission time `is_due`.
    pub(crate) fn add(&mut self, view: &View, is_due: impl Fn(u64) -> bool) {
        let Query { kind, filter, cursor, .. } = self.query;
        let start = self.rows.len();
        for kv in view.snapshot().scan(kind.prefix().as_bytes()) {
            let Some(row) = Row::read(view, *kind, kv) else {
                self.unchecked.push(kv.clone());
                continue;
            };
            let is_new = cursor.as_ref().is_none_or(|cursor| cursor.precedes(&row.position));
            if is_new && is_due(row.admitted_at_ms()) && row.meets(filter) {
                self.rows.push(row);
            }
        }
        if self.is_by_time {
            self.rows[start..].sort_by(|a, b| a.position.cmp(&b.position));
        }
    }

    pub(crate) fn add_unreadable(&mut self, records: Vec<Arc<KeyValue>>) {
        self.unchecked.extend(records);
    }

    /// True if there is a row beyond the limit, which shows that a next page exists.
    pub(crate) fn is_full(&self) -> bool {
        self.rows.len() > self.query.limit
    }

    /// Ends a page that [is full](Self::is_full) after its last row, and any other at `next`.
    pub(crate) fn cut(mut self, mut next: Option<Cursor>) -> Page {
        if self.is_full() {
            self.rows.truncate(self.query.limit);
            next = self.rows.last().map(|last| Cursor {
                at_ms: self.is_by_time.then(|| last.admitted_at_ms()),
                id: last.position.id.clone(),
            });
        }
        self.finish(next)
    }

    fn finish(self, next: Option<Cursor>) -> Page {
        let Self { rows, mut unchecked, revision, query, .. } = self;
        unchecked.retain(|kv| !query.filter.audience.hides_value(kv));
        unchecked.extend(rows.iter().flat_map(|row| &row.unchecked).cloned());
        let view = partial_view(revision, rows.iter().flat_map(|row| &row.parsed).chain(&unchecked).cloned());
        Page { rows, next, view, unchecked }
    }
}
