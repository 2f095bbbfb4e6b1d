//! Lists runs and jobs in filtered pages, without reading or holding all of them.
//!
//! [`page()`] serves a [`Query`] through a [`Reader`]. A row's place in a list depends only on its admission time and
//! its id, which never change. A [`Cursor`] is such a place, so a row that ends between two pages is neither lost nor
//! repeated, although each page reads the store's latest revision.
//!
//! | order | source of the rows |
//! |---|---|
//! | newest first, [indexes](crate::index) trusted | the live work, merged with the smallest index that the filter allows |
//! | newest first, indexes not trusted | one scan of all records, which keeps only the newest keys |
//! | by id, with a [`LiveIndex`], if the indexes propose few rows | those rows |
//! | by id, otherwise | a scan from the cursor on |
//!
//! The live work comes from the caller's [`LiveIndex`]. Without one, each page reads all live work from the store.
//!
//! A source only proposes rows. The filter is always applied to the records, so every source gives the same rows.

mod all_jobs;
mod candidates;
mod cursor;
mod filter;
mod live_index;
mod page;
mod query;
mod record_set;
mod row;
mod search;

pub use crate::reader::Reader;
pub use all_jobs::AllJobs;
pub use cursor::{Cursor, Position};
pub use filter::{Filter, parse_label, parse_state, parse_time};
pub use live_index::{IndexedWork, LiveIndex};
pub use page::{ExportedPage, Page};
pub use query::{Kind, MAX_ROWS, Order, Query};
pub use row::Row;
pub use search::page;
pub use search::page_with_live;
