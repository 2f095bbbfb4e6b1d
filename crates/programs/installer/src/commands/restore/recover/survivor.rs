//! Chooses the replica whose state the new cluster gets. No I/O.

use ctl_client::exit::{CONFLICT, Failure};
use etcd_api::snapshot::Summary;
use kv_types::Revision;
use serde::{Deserialize, Serialize};

use crate::site::History;

/// The most losses that are listed one by one.
const MAX_LOSSES: usize = 20;

/// The state of a stopped replica, with its whole log applied.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Survivor {
    pub name: String,
    /// In hexadecimal.
    pub cluster_id: String,
    pub revision: Revision,
    /// The term and the index of its last log entry. A replica without peers reports no term.
    pub term: Option<u64>,
    pub index: u64,
    /// What its disk has lost.
    pub losses: Vec<String>,
}

impl Survivor {
    /// Parses the output of the operation `salvage`.
    pub(crate) fn parse(name: &str, printed: &str) -> Result<Self, Failure> {
        let facts = |kind: &'static str| printed.lines().filter_map(move |line| line.strip_prefix(kind));
        let summary = serde_json::from_str(facts("summary ").next().unwrap_or_default());
        let Summary { cluster_id, revision, index, .. } = summary
            .map_err(|error| Failure::failed(format!("its snapshot has no readable summary: {error}")))?;
        let mut losses: Vec<_> = facts("loss ").map(str::to_owned).collect();
        if losses.len() > MAX_LOSSES {
            let more = losses.split_off(MAX_LOSSES).len();
            losses.push(format!("{more} further losses, which metastored salvage lists for the kept data"));
        }
        let term = facts("term ").find_map(|term| term.parse().ok());
        Ok(Self { name: name.to_owned(), cluster_id, revision, term, index, losses })
    }

    pub(crate) fn describe(&self) -> String {
        let term = self.term.map(|term| format!(" of term {term}")).unwrap_or_default();
        format!(
            "the log of {} ends with entry {}{term}, at revision {}",
            self.name, self.index, self.revision
        )
    }

    /// False for a replica that has missed a restore, or that belongs to another cluster.
    fn is_current(&self, history: &History) -> bool {
        self.revision >= history.revision
            && (history.cluster_ids.is_empty() || history.cluster_ids.contains(&self.cluster_id))
    }
}

/// Returns the survivor with the newest log, by the rule of Raft's elections. That log has every committed entry that any
/// survivor has. The longest log need not: a deposed leader may have many entries that were never committed.
pub(crate) fn newest(mut survivors: Vec<Survivor>, history: &History) -> Result<Survivor, Failure> {
    let undecided =
        |reason: &str| Failure::new(CONFLICT, format!("{reason}: name the replica to use with --from"));
    if survivors.windows(2).any(|pair| pair[0].cluster_id != pair[1].cluster_id) {
        return Err(undecided("the survivors belong to different clusters"));
    }
    if survivors.len() > 1 && survivors.iter().any(|survivor| survivor.term.is_none()) {
        return Err(undecided("a survivor has no peers, so its log cannot be compared"));
    }
    // Of equal ones, the first wins.
    survivors.reverse();
    let newest = survivors
        .into_iter()
        .max_by_key(|survivor| (survivor.term, survivor.index, survivor.losses.is_empty()));
    newest
        .filter(|survivor| survivor.is_current(history))
        .ok_or_else(|| undecided("the data is from before the last restore, or of another cluster"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survivor(name: &str, term: u64, index: u64) -> Survivor {
        Survivor {
            name: name.into(),
            cluster_id: "ab".into(),
            revision: 7,
            term: Some(term),
            index,
            losses: Vec::new(),
        }
    }

    #[test]
    fn a_later_term_wins_over_a_longer_log_and_an_intact_disk_over_a_damaged_one() {
        let damaged = Survivor { losses: vec!["a value".into()], ..survivor("damaged", 3, 20) };
        let all =
            vec![survivor("deposed", 2, 90), damaged, survivor("intact", 3, 20), survivor("behind", 3, 19)];
        assert_eq!(newest(all, &History::default()).unwrap().name, "intact");
    }

    #[test]
    fn doubtful_data_is_used_only_if_the_operator_names_it() {
        let mut history = History::default();
        for other in [
            Survivor { cluster_id: "cd".into(), ..survivor("b", 9, 9) },
            Survivor { term: None, ..survivor("b", 9, 9) },
        ] {
            assert!(newest(vec![survivor("a", 1, 1), other], &history).is_err());
        }
        history.add_revision(1_000_000_000);
        assert!(newest(vec![survivor("a", 1, 1)], &history).is_err());
    }
}
