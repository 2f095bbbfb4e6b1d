//! Reads and verifies checkpoint records on a background thread. That takes about as long as building the state from
//! them, so overlapping the two shortens startup.

use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread::JoinHandle;
use std::vec;

use super::{GenerationError, Record};

/// A batch is passed to the consumer once its records reach this size.
const BATCH_BYTES: usize = 128 << 10;
/// Maximum number of batches queued for the consumer.
const BATCHES_AHEAD: usize = 8;

type Batch = Vec<Result<Record, GenerationError>>;

/// An iterator over the records that the background thread has read.
pub(super) struct ReadAhead {
    path: PathBuf,
    batch: vec::IntoIter<Result<Record, GenerationError>>,
    /// Dropped before the thread is joined, because the thread stops when its channel closes.
    batches: Option<Receiver<Batch>>,
    reader: Option<JoinHandle<()>>,
}

impl ReadAhead {
    /// Starts reading the records of the generation at `path`.
    pub(crate) fn of(
        path: PathBuf,
        mut records: impl Iterator<Item = Result<Record, GenerationError>> + Send + 'static,
    ) -> io::Result<Self> {
        let (to, batches) = sync_channel(BATCHES_AHEAD);
        let read = move || {
            while let Some(batch) = next_batch(&mut records)
                && to.send(batch).is_ok()
            {}
        };
        let reader = std::thread::Builder::new().name("checkpoint-read".into()).spawn(read)?;
        Ok(Self { path, batch: Batch::new().into_iter(), batches: Some(batches), reader: Some(reader) })
    }
}

fn next_batch(records: &mut impl Iterator<Item = Result<Record, GenerationError>>) -> Option<Batch> {
    let (mut batch, mut bytes) = (Batch::new(), 0);
    while bytes < BATCH_BYTES
        && let Some(record) = records.next()
    {
        bytes += record.as_ref().map_or(0, |(key, value)| key.len() + value.len());
        batch.push(record);
    }
    (!batch.is_empty()).then_some(batch)
}

impl Iterator for ReadAhead {
    type Item = Result<Record, GenerationError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(record) = self.batch.next() {
                return Some(record);
            }
            match self.batches.as_ref()?.recv() {
                Ok(batch) => self.batch = batch.into_iter(),
                Err(_) => {
                    self.batches = None;
                    let exited_normally = self.reader.take()?.join().is_ok();
                    return (!exited_normally)
                        .then(|| Err(GenerationError::damaged(&self.path, "the reader thread panicked")));
                }
            }
        }
    }
}

impl Drop for ReadAhead {
    fn drop(&mut self) {
        self.batches = None;
        // Wait for the thread, which closes the database and deletes it if it is a temporary copy.
        let _ = self.reader.take().map(JoinHandle::join);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_that_panics_is_no_end() {
        let records = (0..1_000).map(|n: u32| {
            assert!(n < 900, "on purpose");
            Ok((n.to_be_bytes().to_vec(), vec![0; 1_000]))
        });
        let read: Vec<_> = ReadAhead::of("generation".into(), records).unwrap().collect();
        assert!(read.last().unwrap().is_err());
        assert!(read[..read.len() - 1].iter().all(Result::is_ok));
    }
}
