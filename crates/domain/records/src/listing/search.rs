//! Reads one page: chooses the source of its rows, and examines them in batches until the page is full.

use kv_types::KeyRange;

use super::candidates::Candidates;
use super::cursor::Cursor;
use super::filter::Filter;
use super::live_index::IndexedWork;
use super::page::{Collector, Page};
use super::query::{Order, Query};
use super::record_set::{KEYS_PER_READ, RecordSet};
use crate::index::is_trusted;
use crate::keys::IndexStatusKey;
use crate::reader::{RECORDS_PER_READ, Reader, Scan, snapshot_and};
use crate::view::{Scope, View};

/// Reads one page of a list. Each row is at least as recent as the call, but two rows may be of different revisions.
pub async fn page<R: Reader>(reader: &R, query: &Query) -> Result<Page, R::Error> {
    page_with_live(reader, query, None).await
}

/// Like [`page`], and reads no live work if the caller has it. `live` must be at least as recent as the request.
pub async fn page_with_live<R: Reader>(
    reader: &R,
    query: &Query,
    live: Option<&IndexedWork>,
) -> Result<Page, R::Error> {
    query.check()?;
    let order = match (&query.cursor, query.order) {
        (Some(Cursor { at_ms: Some(_), .. }), _) => Order::Newest,
        (Some(_), _) => Order::Id,
        // An index cannot narrow this list.
        (None, Order::Any) if query.filter == Filter::default() => Order::Id,
        (None, order) => order,
    };
    let scope = if order == Order::Id { Scope::nodes() } else { Scope::nodes().and_all::<IndexStatusKey>() };
    let cached = live.map(|live| &live.view);
    let nodes = match cached {
        Some(view) => view.clone(),
        None => snapshot_and(reader, scope.ranges(), Vec::new()).await?.0.into(),
    };
    let candidates = match order {
        Order::Newest | Order::Any if is_trusted(&nodes)? => {
            Candidates::from_indexes(reader, query, live).await?
        }
        Order::Newest => Candidates::from_scan(reader, query).await?,
        Order::Id | Order::Any => {
            if let Some(live) = live
                && let Some(page) = few_by_id(reader, query, live).await?
            {
                return Ok(page);
            }
            return by_id(reader, query, &nodes, cached).await;
        }
    };
    newest_first(reader, query, &nodes, cached, candidates).await
}

async fn newest_first<R: Reader>(
    reader: &R,
    query: &Query,
    nodes: &View,
    live: Option<&View>,
    mut candidates: Candidates<'_>,
) -> Result<Page, R::Error> {
    let mut collector = Collector::new(query, nodes, true);
    collector.add_unreadable(std::mem::take(&mut candidates.unreadable));
    let mut examined = 0;
    while let Some(batch) = candidates.take(reader, batch_size(query, examined, KEYS_PER_READ)).await? {
        examined += batch.keys.len();
        let mut records = RecordSet::new(live);
        records.fetch(reader, batch.keys).await?;
        let view = records.join(reader, query.kind).await?;
        // An entry may lead to a later record with the same id, which belongs to another batch.
        collector.add(&view, |at_ms| batch.times.contains(&at_ms));
        if collector.is_full() || (examined >= query.max_examined && candidates.has_more()) {
            return Ok(collector.cut(Cursor::older_than(*batch.times.start())));
        }
    }
    Ok(collector.cut(None))
}

/// Reads the first page by id from the indexes. Returns `None` unless they propose so few rows that all can be examined.
async fn few_by_id<R: Reader>(
    reader: &R,
    query: &Query,
    live: &IndexedWork,
) -> Result<Option<Page>, R::Error> {
    if query.cursor.is_some() || !query.filter.concerns_job() || !is_trusted(&live.view)? {
        return Ok(None);
    }
    let mut candidates = Candidates::from_indexes(reader, query, Some(live)).await?;
    let most = query.limit.max(KEYS_PER_READ).min(query.max_examined);
    let Some(keys) = candidates.take_all(reader, most).await? else { return Ok(None) };
    let mut records = RecordSet::new(Some(&live.view));
    records.fetch(reader, keys).await?;
    let mut collector = Collector::new(query, &live.view, false);
    collector.add_unreadable(candidates.unreadable);
    collector.add(&records.join(reader, query.kind).await?, |_| true);
    Ok(Some(collector.cut(None)))
}

async fn by_id<R: Reader>(
    reader: &R,
    query: &Query,
    nodes: &View,
    live: Option<&View>,
) -> Result<Page, R::Error> {
    let mut collector = Collector::new(query, nodes, false);
    let prefix = query.kind.prefix();
    let mut range = KeyRange::prefix(prefix);
    if let Some(cursor) = &query.cursor {
        range.key = [prefix.as_bytes(), &cursor.id, b"\0"].concat().into();
    }
    let (mut scan, mut examined) = (Scan::records(range), 0);
    loop {
        let records = scan.next(reader, batch_size(query, examined, RECORDS_PER_READ)).await?;
        examined += records.len();
        let last = records.last().filter(|_| !scan.is_done());
        let next = last.map(|last| Cursor { at_ms: None, id: last.key[prefix.len()..].to_vec() });
        let mut set = RecordSet::new(live);
        set.add(records);
        let view = set.join(reader, query.kind).await?;
        collector.add(&view, |_| true);
        if collector.is_full() || next.is_none() || examined >= query.max_examined {
            return Ok(collector.cut(next));
        }
    }
}

/// Returns how many rows to examine next: as many as fill the page if all match, and after that full batches.
fn batch_size(query: &Query, examined: usize, full: usize) -> usize {
    let wanted = if examined <= query.limit { query.limit + 1 - examined } else { full };
    wanted.min(full).min(query.max_examined.saturating_sub(examined)).max(1)
}
