//! Finds good copies of damaged records: on this replica, in its log, and on peers.
//!
//! A request is a `FetchCheckpoint` connection of [`PROTOCOL_OF_REPAIR`]. A replica serves it as soon as its data
//! directory is open, so replicas that cannot start without each other's records repair each other.
//!
//! ```text
//!  [id and key, ...]  -->    looks in its state, if it has one yet, and in all its tables
//!                     <--    Found{id} (tail: the record of the version, then that of the value)  ...
//!                     <--    End
//! ```

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_types::{Command, Op};
use raft_storage::Wal;
use raft_storage::table::{Kind, RecordId, Table};
use serde::{Deserialize, Serialize};
use state_machine::{Snapshot, Version};

use super::storage::{READ_BYTES, Storage};
use super::transfer::{LISTED_BYTES, SILENCE, read_frame, with_keep_alives, write_frame, write_message};
use crate::seams::workers::{Workers, blocking};
use crate::transport::link::Stream;
use crate::transport::message::{Hello, PROTOCOL_OF_REPAIR, Purpose};
use crate::transport::peers::Peers;
use crate::types::EntryPayload;
use crate::types::payload::{decode_batch, decode_entry};

/// Approximate size limit of one request.
const REQUEST_BYTES: usize = 1 << 20;
/// How long sending one record may take.
const WRITE_TIMEOUT: Duration = Duration::from_secs(120);

/// The ids of the records, each with its key. The key is empty if the damaged record was the one that held it.
type Request = Vec<(RecordId, Vec<u8>)>;

#[derive(Debug, Serialize, Deserialize)]
enum Response {
    /// The tail is a [`Records`].
    Found {
        id: RecordId,
        version_bytes: u32,
    },
    /// A keep-alive.
    Working,
    End,
}

/// What one place has under an id, indexed by kind. A record that it lacks is empty.
///
/// Replicas can differ in which values they keep apart from their versions, so either record can help with the other.
type Records = [Bytes; 2];

/// A damaged record.
#[derive(Clone)]
pub(crate) enum Wanted {
    /// The value of this stored version.
    Value(Version),
    /// A version, whose record has this length.
    Version(u32),
}

impl Wanted {
    /// Returns the damaged record's payload, if `records` yield it. A value is verified against its digest.
    fn payload(&self, id: RecordId, [value, version]: &Records) -> Option<Bytes> {
        let version = Version::decode(version).filter(|version| version.id() == id);
        match self {
            Self::Value(stored) => {
                let inline = version.as_ref().filter(|version| !version.is_stored());
                let value = inline.map_or(&value[..], |version| version.content().value);
                stored.with_value(value).map(|_| Bytes::copy_from_slice(value))
            }
            Self::Version(len) => {
                let version = version?;
                // A short value can be as long as its reference, so the forms with the value come first.
                let mut forms =
                    [version.with_value(value), Some(version.clone()), Some(version.to_stored())].into_iter();
                forms.find_map(|form| {
                    form.filter(|form| form.as_ref().len() == *len as usize).map(Bytes::from_owner)
                })
            }
        }
    }
}

/// A search for copies.
#[derive(Clone)]
pub(crate) struct Search {
    /// The records that have no copy yet.
    pub(crate) wanted: BTreeMap<RecordId, Wanted>,
    /// The payloads of the others.
    pub(crate) found: BTreeMap<RecordId, Bytes>,
}

impl Search {
    pub(crate) fn of(wanted: impl Iterator<Item = (RecordId, Wanted)>) -> Self {
        Self { wanted: wanted.collect(), found: BTreeMap::new() }
    }

    fn offer(&mut self, id: RecordId, records: &Records) {
        if let Some(payload) = self.wanted.get(&id).and_then(|wanted| wanted.payload(id, records)) {
            self.wanted.remove(&id);
            self.found.insert(id, payload);
        }
    }

    /// Takes a version from memory.
    pub(crate) fn offer_version(&mut self, version: &Version) {
        self.offer(version.id(), &[Bytes::new(), Bytes::from_owner(version.clone())]);
    }

    /// Takes a value.
    pub(crate) fn offer_value(&mut self, id: RecordId, value: Bytes) {
        self.offer(id, &[value, Bytes::new()]);
    }

    fn request(&self) -> Request {
        let key = |wanted: &Wanted| match wanted {
            Wanted::Value(stored) => stored.content().key.to_vec(),
            Wanted::Version(_) => Vec::new(),
        };
        self.wanted.iter().map(|(id, wanted)| (*id, key(wanted))).collect()
    }

    /// Looks in this replica's memory and tables. Blocks.
    pub(crate) fn look_locally(&mut self, storage: &Storage, state: Option<Snapshot>) {
        let holdings = Holdings::of(storage, state);
        for (id, key) in self.request() {
            self.offer(id, &holdings.find(id, &key));
        }
    }

    /// Corrects the records of `table` that have one wrong byte. This is the last resort for a version: only the hash of
    /// a state confirms it, and only if it is the key's current one. Blocks.
    pub(crate) fn correct(&mut self, table: &Table) {
        let wanted: Vec<_> = self.wanted.keys().filter_map(|id| Some((*id, table.find(*id)?))).collect();
        for (id, index) in wanted {
            let mut records = Records::default();
            records[table.name().kind as usize] = table.read_corrected(index).unwrap_or_default().into();
            self.offer(id, &records);
        }
    }

    /// Looks for values among the puts in the log. Blocks.
    pub(crate) fn look_in_log(&mut self, wal: &Wal) {
        let mut ids = BTreeMap::<_, Vec<_>>::new();
        self.request().into_iter().for_each(|(id, key)| ids.entry(key).or_default().push(id));
        let (mut next, end) = (wal.first_index().unwrap_or(0), wal.last().map_or(0, |last| last.index + 1));
        while next < end && !self.wanted.is_empty() {
            // The log may have been purged or truncated meanwhile.
            let entries = wal.read_limited(next..end, READ_BYTES as usize).unwrap_or_default();
            let Some(last) = entries.last() else { return };
            next = last.position.index + 1;
            for entry in entries {
                let decoded = decode_entry(entry.position.term, entry.position.index, entry.payload);
                let Ok(EntryPayload::Normal(proposal)) = decoded.map(|entry| entry.payload) else { continue };
                for sequenced in decode_batch(&proposal.0).into_iter().flat_map(|batch| batch.commands) {
                    each_put(&sequenced.command, &mut |key, value| {
                        ids.get(&key[..])
                            .into_iter()
                            .flatten()
                            .for_each(|id| self.offer_value(*id, value.clone()));
                    });
                }
            }
        }
    }

    /// Asks each peer in turn for what is still wanted. Returns the errors of the peers that did not respond.
    pub(crate) async fn ask_peers(&mut self, peers: &Peers, addrs: &[String]) -> Vec<String> {
        let mut errors = Vec::new();
        for addr in addrs {
            if self.wanted.is_empty() {
                break;
            }
            errors.extend(self.ask(peers, addr).await.err().map(|error| format!("{addr}: {error}")));
        }
        errors
    }

    async fn ask(&mut self, peers: &Peers, addr: &str) -> io::Result<()> {
        let hello = Hello { protocol: PROTOCOL_OF_REPAIR, ..peers.me.hello(Purpose::FetchCheckpoint, 0) };
        let mut rest = self.request().into_iter().peekable();
        while rest.peek().is_some() {
            let mut bytes = 0;
            let request: Request = std::iter::from_fn(|| {
                let next = rest.next_if(|_| bytes < REQUEST_BYTES)?;
                bytes += LISTED_BYTES + next.1.len();
                Some(next)
            })
            .collect();
            let mut stream = peers.open(&hello, addr).await?;
            write_message(&mut stream, &request).await?;
            loop {
                let mut frame = read_frame(&mut stream, SILENCE).await?;
                match frame.head()? {
                    Response::Found { id, version_bytes } => {
                        let version = frame.tail.split_to(frame.tail.len().min(version_bytes as usize));
                        self.offer(id, &[frame.tail, version]);
                    }
                    Response::Working => {}
                    Response::End => break,
                }
            }
        }
        Ok(())
    }
}

/// Passes the key and the value of each put in a command to `put`, on whichever branch.
fn each_put(command: &Command, put: &mut dyn FnMut(&Bytes, &Bytes)) {
    let mut txns = Vec::new();
    match command {
        Command::Put(request) => put(&request.key, &request.value),
        Command::Txn(txn) => txns.push(txn),
        Command::AsUser { command, .. } => each_put(command, put),
        _ => {}
    }
    while let Some(txn) = txns.pop() {
        for op in txn.ops() {
            match op {
                Op::Put(request) => put(&request.key, &request.value),
                Op::Txn(inner) => txns.push(inner),
                Op::Range(_) | Op::DeleteRange(_) => {}
            }
        }
    }
}

/// The places in which a replica has records. A dead record is as good as a live one.
struct Holdings {
    storage: Storage,
    state: Option<Snapshot>,
    tables: [Vec<Arc<Table>>; 2],
}

impl Holdings {
    /// Blocks.
    fn of(storage: &Storage, state: Option<Snapshot>) -> Self {
        Self { storage: storage.clone(), state, tables: Kind::ALL.map(|kind| storage.tables.all(kind)) }
    }

    /// Blocks.
    fn find(&self, id: RecordId, key: &[u8]) -> Records {
        let in_state = self.state.as_ref().and_then(|state| state.version(key, id.0));
        let in_memory =
            in_state.filter(|version| !version.is_stored()).or_else(|| self.storage.cache.get(id));
        if let Some(version) = in_memory.or_else(|| self.storage.damage.held(id)) {
            return [Bytes::new(), Bytes::from_owner(version)];
        }
        let read = |table: &Arc<Table>| table.read(&[table.find(id)?]).ok()?.pop();
        self.tables.each_ref().map(|tables| tables.iter().find_map(read).unwrap_or_default())
    }
}

/// Serves one request for copies. `state` is `None` until this replica runs.
pub(crate) async fn serve(
    mut stream: Stream,
    workers: &dyn Workers,
    storage: Storage,
    state: Option<Snapshot>,
) -> io::Result<()> {
    let request: Request = read_frame(&mut stream, SILENCE).await?.head()?;
    let opened = blocking(workers, move || Arc::new(Holdings::of(&storage, state)));
    let holdings = with_keep_alives(&mut stream, &Response::Working, opened).await?;
    for (id, key) in request {
        let holdings = holdings.clone();
        let found = blocking(workers, move || holdings.find(id, &key));
        let [value, version] = with_keep_alives(&mut stream, &Response::Working, found).await?;
        // Also sent for a record that is not found, so that a long search shows progress.
        let response = Response::Found { id, version_bytes: version.len() as u32 };
        let written = write_frame(&mut stream, &response, vec![version, value]);
        // The connection pins the tables.
        tokio::time::timeout(WRITE_TIMEOUT, written).await??;
    }
    write_message(&mut stream, &Response::End).await
}

#[cfg(test)]
mod tests {
    use kv_types::codec::encode_body;

    use super::*;

    #[test]
    fn a_copy_of_a_version_has_the_form_of_the_damaged_record() {
        for len in 0..40 {
            let mut core = state_machine::Core::new();
            let put =
                kv_types::PutRequest { key: "k".into(), value: vec![7; len].into(), ..Default::default() };
            let commands = (1..).zip([Command::RegisterOrigin, Command::Put(put)]);
            let commands = commands.map(|(seq, command)| kv_types::Sequenced { seq, command }).collect();
            let origin = kv_types::Origin { member: 1, boot: 1 };
            let batch = kv_types::Batch { origin, low_water: 1, stamp: None, commands };
            core.apply(state_machine::EntryPosition { index: 1, term: 1 }, batch);
            let version = core.live_versions().next().unwrap();
            let mut search =
                Search::of([(version.id(), Wanted::Version(version.as_ref().len() as u32))].into_iter());
            search.offer_version(version);
            assert_eq!(search.found[&version.id()], version.as_ref(), "a value of {len} bytes");
        }
    }

    #[test]
    fn the_messages_are_frozen() {
        let request: Request = vec![((7, 300), b"key".to_vec()), ((8, 1), Vec::new())];
        let responses =
            [Response::Found { id: (7, 300), version_bytes: 20 }, Response::Working, Response::End];
        let messages = [encode_body(&request)].into_iter().chain(responses.iter().map(encode_body));
        let hex = |bytes: Vec<u8>| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let found: String = messages.map(|message| hex(message.unwrap()) + "\n").collect();
        assert_eq!(found, include_str!("../../testdata/repair-v1.hex"));
    }
}
