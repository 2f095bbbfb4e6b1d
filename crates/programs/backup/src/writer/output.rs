//! Writes one file of a backup, encrypted if there are recipients.

use std::{
    fs::File,
    io::{self, Write},
};

use age::stream::StreamWriter;
use ctl_client::{client::Sink, exit::Failure};
use package_files::Digest;

use crate::{
    encryption::Recipients,
    storage::{Location, NewFile, of_io},
};

/// A file that exists only after [`Self::finish`]. No unencrypted byte reaches the storage of an encrypted backup.
pub(crate) struct Output {
    pub location: Location,
    size: u64,
    recipients: Option<Recipients>,
    /// Created at the first write.
    stream: Option<Stream>,
}

/// A file that is complete.
pub(super) struct Written {
    /// The hash of its stored bytes.
    pub hash: Digest,
    /// The file, if it is local.
    pub unsynced: Option<File>,
}

enum Stream {
    Plain(Box<Hashed>),
    Encrypted(StreamWriter<Box<Hashed>>),
}

/// A file, and the hash of its stored bytes.
struct Hashed(NewFile, blake3::Hasher);

impl Write for Hashed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.0.write(bytes)?;
        self.1.update(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Output {
    pub(super) fn new(location: Location, size: u64, recipients: Option<Recipients>) -> Self {
        Self { location, size, recipients, stream: None }
    }

    fn take_stream(&mut self) -> Result<Stream, Failure> {
        if let Some(stream) = self.stream.take() {
            return Ok(stream);
        }
        let file = Box::new(Hashed(self.location.create(self.size)?, blake3::Hasher::new()));
        Ok(match &self.recipients {
            Some(recipients) => Stream::Encrypted(recipients.encrypt(file).map_err(of_io(&self.location))?),
            None => Stream::Plain(file),
        })
    }

    /// Makes the file durable.
    pub(crate) fn finish(self) -> Result<(), Failure> {
        self.into_file()?.0.finish()
    }

    /// Completes a file that its repository will sync.
    pub(super) fn finish_unsynced(self) -> Result<Written, Failure> {
        let Hashed(file, hasher) = *self.into_file()?;
        Ok(Written { unsynced: file.finish_unsynced()?, hash: hasher.finalize().into() })
    }

    fn into_file(mut self) -> Result<Box<Hashed>, Failure> {
        match self.take_stream()? {
            Stream::Plain(file) => Ok(file),
            Stream::Encrypted(stream) => stream.finish().map_err(of_io(&self.location)),
        }
    }
}

impl Sink for Output {
    fn append(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let stream = self.take_stream()?;
        let written = match self.stream.insert(stream) {
            Stream::Plain(file) => file.write_all(bytes),
            Stream::Encrypted(stream) => stream.write_all(bytes),
        };
        written.map_err(of_io(&self.location))
    }

    fn restart(&mut self) -> Result<(), Failure> {
        self.stream = None;
        Ok(())
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.append(bytes).map(|()| bytes.len()).map_err(io::Error::other)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
