//! Completes the response to a write after its entry is applied. Only the replica that serves the client does this, so
//! the read delays no other request.

use std::collections::BTreeMap;
use std::sync::Arc;

use kv_types::{KeyValue, OpReply, Response};

use super::{LoadError, Lookup, access_for};

/// A list of keys in a response.
pub(crate) type List = Vec<Arc<KeyValue>>;

/// The lists of keys that were left out of a response, because some of their values are on disk.
#[derive(Default)]
pub struct DeferredReply {
    /// By the number of their operation. Ranges, puts and deletes are counted in the order in which they ran.
    lists: BTreeMap<usize, Lookup>,
    operations: usize,
}

impl DeferredReply {
    /// Returns the next operation's list, or an empty one in its place.
    pub(crate) fn list(&mut self, lookup: Option<Lookup>) -> List {
        self.operations += 1;
        match lookup.map(Lookup::in_memory) {
            Some(Ok(found)) => return found.key_values().map(Into::into).collect(),
            Some(Err(lookup)) => drop(self.lists.insert(self.operations - 1, lookup)),
            None => {}
        }
        List::new()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lists.is_empty()
    }

    /// Loads the lists into the response that they were left out of. Blocks.
    pub fn load(mut self, response: &mut Response) -> Result<(), LoadError> {
        access_for(self.lists.values().map(Lookup::stored_bytes).sum())?;
        self.operations = 0;
        match response {
            Response::Put(put) => self.fill(|mut list| put.prev_kv = list.pop()),
            Response::DeleteRange(delete) => self.fill(|list| delete.prev_kvs = list),
            Response::Txn(txn) => self.fill_all(&mut txn.replies),
            _ => Ok(()),
        }
    }

    fn fill_all(&mut self, replies: &mut [OpReply]) -> Result<(), LoadError> {
        replies.iter_mut().try_for_each(|reply| match reply {
            OpReply::Range(range) => self.fill(|list| range.kvs = list),
            OpReply::Put(put) => self.fill(|mut list| put.prev_kv = list.pop()),
            OpReply::DeleteRange(delete) => self.fill(|list| delete.prev_kvs = list),
            OpReply::Txn(nested) => self.fill_all(&mut nested.replies),
        })
    }

    fn fill(&mut self, set: impl FnOnce(List)) -> Result<(), LoadError> {
        if let Some(lookup) = self.lists.remove(&self.operations) {
            set(lookup.load()?.key_values().map(Into::into).collect());
        }
        self.operations += 1;
        Ok(())
    }
}
