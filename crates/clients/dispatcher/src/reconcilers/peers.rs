//! Selects the dispatcher that runs the indexer, the history budget and the holds of runs, from the watch cache.
//!
//! It is the one that has been registered the longest. This only avoids duplicate work: the tasks are safe when two
//! dispatchers run them at once.

use records::keys::{IndexStatusKey, NodeKey};
use records::record::NodeRef;
use records::{Parsed, View};
use tokio::sync::watch;

use crate::state::AppState;

/// The registered processes, as of the last [`Peers::refresh`].
pub(crate) struct Peers {
    views: watch::Receiver<View>,
    nodes: Parsed<NodeKey>,
    is_loaded: bool,
    /// The selected dispatcher, if any is registered.
    selected: Option<NodeRef>,
}

impl Peers {
    pub(crate) fn new(app: &AppState) -> Self {
        Self { views: app.mirror.views(), nodes: Parsed::default(), is_loaded: false, selected: None }
    }

    /// Reads the latest view.
    pub(crate) fn refresh(&mut self) {
        let view = self.views.borrow().clone();
        self.is_loaded = view.revision() > 0;
        if self.nodes.update(&view).is_empty() {
            return;
        }
        let dispatchers = self.nodes.iter().filter(|(_, node)| node.is_dispatcher());
        let first = dispatchers.min_by_key(|(_, node)| node.create_revision);
        self.selected = first.map(|(key, node)| NodeRef::new(key.node.clone(), node.create_revision));
    }

    /// True if this dispatcher is the selected one.
    pub(crate) fn is_selected(&self, app: &AppState) -> bool {
        app.session.borrow().as_ref().is_some_and(|session| Some(&session.me) == self.selected.as_ref())
    }

    /// True if the watch cache knows that the indexes have no status.
    pub(crate) fn lacks_index_status(&self) -> bool {
        matches!(self.views.borrow().created_at(&IndexStatusKey::current()), Ok(None))
    }

    /// True if no dispatcher can be selected.
    pub(crate) fn is_vacant(&self) -> bool {
        self.is_loaded && self.selected.is_none()
    }
}
