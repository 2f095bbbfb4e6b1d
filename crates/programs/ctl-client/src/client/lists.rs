//! Reads a list of runs or jobs page by page.

use std::{collections::BTreeSet, time::Duration};

use records::{
    View,
    listing::{Filter, MAX_ROWS, Order, Position, Query, Row},
    live::estimate_active_jobs,
};
use reqwest::Method;

use super::{
    Client, Dispatchers,
    source::{Source, Via, unreadable_warning},
};
use crate::exit::Failure;

/// Above this number of active jobs, connecting to a dispatcher costs less than reading them from the store.
const LONG_QUEUE: u64 = 200;
/// How long a dispatcher that hangs, or is behind a firewall, delays a list that the store can also serve.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The rows of a list in their printed form.
pub struct Found<T> {
    /// Each row with its position in the list.
    pub rows: Vec<(Position, T)>,
    /// True if the limit ended the list.
    pub has_more: bool,
}

impl<T> Found<T> {
    /// Orders the rows by their positions.
    pub fn sort_newest_first(&mut self) {
        self.rows.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    }

    /// Returns the rows without their positions.
    pub fn into_rows(self) -> Vec<T> {
        self.rows.into_iter().map(|(_, row)| row).collect()
    }
}

impl Client<'_> {
    /// Reads a list until it ends or has `limit` rows. Only one page of records is held at a time. Each unreadable record
    /// that is not in `warned` is named on stderr.
    pub async fn list<T>(
        self,
        query: &Query,
        limit: Option<usize>,
        convert: &impl Fn(&View, &Row) -> Option<T>,
        warned: &mut BTreeSet<String>,
    ) -> Result<Found<T>, Failure> {
        let limit = limit.unwrap_or(usize::MAX);
        let read = async |source: &Source<'_>| {
            let (mut query, mut warnings) = (query.clone(), BTreeSet::new());
            let mut found = Found { rows: Vec::new(), has_more: true };
            while found.has_more && found.rows.len() < limit {
                query.limit = MAX_ROWS.min(limit - found.rows.len());
                let page = source.page(&query).await?;
                warnings.extend(page.unreadable().iter().map(unreadable_warning));
                let rows = page.rows.iter();
                found
                    .rows
                    .extend(rows.filter_map(|row| Some((row.position.clone(), convert(&page.view, row)?))));
                found.has_more = page.next.is_some();
                query.cursor = page.next;
            }
            Ok((found, warnings))
        };
        let listed = match self.dispatcher_for_long_queue(query).await? {
            Some(dispatcher) => {
                let urls = dispatcher.urls().to_vec();
                let listed = async {
                    dispatcher.simple(Method::GET, "/whoami", PROBE_TIMEOUT.min(self.timeout())).await?;
                    read(&Source { client: self, via: Via::Rest(dispatcher) }).await
                };
                listed.await.inspect_err(|_| self.globals.pool.failed_list.set(urls, ())).ok()
            }
            None => None,
        };
        let (found, warnings) = match listed {
            Some(listed) => listed,
            None => self.read(read).await?,
        };
        for warning in warnings.into_iter().filter(|warning| warned.insert(warning.clone())) {
            eprintln!("{warning}");
        }
        Ok(found)
    }

    /// Returns a dispatcher to try before the store, if each page would have to read a long queue from the store. Only
    /// dispatchers have an index of live work.
    async fn dispatcher_for_long_queue(self, query: &Query) -> Result<Option<Dispatchers>, Failure> {
        let globals = self.globals;
        // With a token or a password, a dispatcher would see another user than the store does.
        let is_same_user = globals.token.is_none() && globals.user.is_none();
        let reads_everything = query.order != Order::Newest && query.filter == Filter::default();
        if globals.reads_through_dispatchers || !is_same_user || reads_everything {
            return Ok(None);
        }
        let estimate = async |source: &Source<'_>| match &source.via {
            Via::Replica(store) => estimate_active_jobs(store).await,
            Via::Rest(_) => Ok(0),
        };
        if self.read(estimate).await? <= LONG_QUEUE {
            return Ok(None);
        }
        let first = self.dispatchers().await.ok().and_then(|all| all.one_try());
        Ok(first.filter(|first| globals.pool.failed_list.get(&first.urls().to_vec()).is_none()))
    }
}
