//! Defines the flags that `icp list` and `jar list` share.

use clap::Args;
use ctl_client::show::{Table, Watch};

/// Selects the rows of a list by name and by number.
#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct Selection {
    /// List only the names that contain this text, in any letter case.
    #[arg(value_name = "TEXT")]
    filter: Option<String>,
    /// Show only the first N rows; 0 shows all.
    #[arg(long, value_name = "N", default_value_t = 0)]
    limit: usize,
    #[command(flatten)]
    pub watch: Watch,
}

impl Selection {
    /// Whether `name` passes the filter.
    pub(crate) fn matches(&self, name: &str) -> bool {
        self.filter.as_ref().is_none_or(|text| name.to_lowercase().contains(&text.to_lowercase()))
    }

    /// Returns the rows within the limit.
    pub(crate) fn limited<'a, T>(&self, rows: &'a [T]) -> &'a [T] {
        if self.limit == 0 { rows } else { &rows[..self.limit.min(rows.len())] }
    }

    /// Builds the table of the rows within the limit, with a note if there are more.
    pub(crate) fn table<T>(&self, columns: &[&str], rows: &[T], cells: impl Fn(&T) -> Vec<String>) -> Table {
        let shown = self.limited(rows);
        let table = Table::new(columns, shown.iter().map(cells).collect());
        if shown.len() == rows.len() {
            return table;
        }
        table.note(format!("showing {} of {} rows; raise --limit to see more", shown.len(), rows.len()))
    }
}
