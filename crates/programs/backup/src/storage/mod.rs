//! Reads and writes single files, on a local file system or in an S3 bucket.
//!
//! The interface blocks, because hashing, encryption and the snapshot parser do. `main` therefore gives the backup
//! commands a worker thread that keeps their connections alive.

mod aws;
mod bucket;
pub(crate) mod local;

use std::{
    fmt::{self, Display},
    fs::{self, File},
    io::{self, Read, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use ctl_client::{exit::Failure, show};
use object_store::path::Path as Key;
use tokio_util::sync::CancellationToken;

pub(crate) use self::bucket::{Bucket, Object};

/// A file or directory, or an object or prefix.
#[derive(Clone)]
pub struct Location {
    /// The local path, or the URL.
    path: PathBuf,
    object: Option<(Arc<Bucket>, Key)>,
    /// Ends writes and requests early.
    interrupt: CancellationToken,
}

impl Location {
    /// Parses a path or an `s3://BUCKET/PREFIX` URL.
    pub(crate) fn parse(path: &Path, interrupt: CancellationToken) -> Result<Self, Failure> {
        let text = path.to_string_lossy();
        let is_scheme = |word: &str| !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric());
        let Some((scheme, rest)) =
            syntax::address::split_scheme(&text).filter(|(scheme, _)| is_scheme(scheme))
        else {
            return Ok(Self { path: path.to_owned(), object: None, interrupt });
        };
        // The URL is not quoted, because it may hold a secret key.
        let invalid = |why: &str| Failure::usage(format!("{why}: expected a path or s3://BUCKET/PREFIX"));
        if !scheme.eq_ignore_ascii_case("s3") {
            return Err(invalid(&format!("{scheme}:// is not supported")));
        }
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        if !name.starts_with(|c: char| c.is_ascii_alphanumeric())
            || !name.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
        {
            return Err(invalid("invalid bucket name (a server's address belongs in AWS_ENDPOINT_URL)"));
        }
        let key = Key::parse(prefix).ok().filter(|_| path.to_str().is_some());
        let key =
            key.ok_or_else(|| invalid("the prefix has an empty or dot segment, or an invalid character"))?;
        Ok(Arc::new(Bucket::open(name, interrupt)?).location(key))
    }

    /// Returns the location of `name` below this one. It may have slashes, but no empty or dot segment.
    pub(crate) fn join(&self, name: &str) -> Self {
        let object = self.object.as_ref().map(|(bucket, key)| (bucket.clone(), bucket::below(key, name)));
        Self { path: self.path.join(name), object, interrupt: self.interrupt.clone() }
    }

    /// Returns the directory or prefix that contains this one.
    pub(crate) fn parent(&self) -> Self {
        let Some((bucket, key)) = &self.object else {
            return Self { path: self.path.join(".."), ..self.clone() };
        };
        bucket.location(key.parts().take(key.parts().count().saturating_sub(1)).collect())
    }

    /// Returns the bucket and the key, or `None` for a local path.
    pub(crate) fn in_bucket(&self) -> Option<(&Arc<Bucket>, &Key)> {
        self.object.as_ref().map(|(bucket, key)| (bucket, key))
    }

    /// True if a file or an object has this name.
    pub(crate) fn exists(&self) -> Result<bool, Failure> {
        match self.in_bucket() {
            Some((bucket, key)) => Ok(bucket.head(key)?.is_some()),
            None => Ok(self.path.symlink_metadata().is_ok()),
        }
    }

    /// Returns the names of the subdirectories, sorted. Symbolic links are skipped.
    pub(crate) fn directories(&self) -> Result<Vec<String>, Failure> {
        let mut names = match self.in_bucket() {
            Some((bucket, key)) => bucket.prefixes(key)?,
            None => local::directories(&self.path)?,
        };
        names.sort();
        Ok(names)
    }

    /// Opens the file, and returns it with its size.
    pub(crate) fn open(&self) -> Result<(Box<dyn Read>, u64), Failure> {
        if let Some((bucket, key)) = self.in_bucket() {
            let size = bucket.head(key)?.ok_or_else(|| failure(self, "no such object"))?.size;
            return Ok((Box::new(bucket.download(key, size)), size));
        }
        let file = local::open(&self.path)?;
        let size = file.metadata().map_err(at(self))?.len();
        Ok((Box::new(file), size))
    }

    /// Starts a new file of about `size` bytes.
    pub(crate) fn create(&self, size: u64) -> Result<NewFile, Failure> {
        let target = match self.in_bucket() {
            Some((bucket, key)) => Target::Object(bucket.upload(key, size)),
            None => Target::File(local::create_file(&self.path)?),
        };
        Ok(NewFile { location: self.clone(), target })
    }

    /// Durably writes a small new file.
    pub(crate) fn write(&self, bytes: &[u8]) -> Result<(), Failure> {
        let mut file = self.create(bytes.len() as u64)?;
        file.write_all(bytes).map_err(of_io(self))?;
        file.finish()
    }

    /// Reads a whole file of at most `limit` bytes.
    pub(crate) fn read(&self, limit: usize) -> Result<Vec<u8>, Failure> {
        read_limited(self, self.open()?.0, limit)
    }

    /// Blocks until a future is ready, or the command is interrupted.
    pub(crate) fn wait<T>(&self, future: impl Future<Output = T>) -> Result<T, Failure> {
        block_on(self.interrupt.run_until_cancelled(future)).ok_or_else(|| failure(self, "interrupted"))
    }
}

impl AsRef<Path> for Location {
    fn as_ref(&self) -> &Path {
        &self.path
    }
}

impl Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.display().fmt(f)
    }
}

/// A file that is being written. Dropping it before [`Self::finish`] deletes it.
pub(crate) struct NewFile {
    location: Location,
    target: Target,
}

enum Target {
    File(File),
    Object(bucket::Upload),
    Finished,
}

impl NewFile {
    /// Makes the file durable.
    pub(crate) fn finish(self) -> Result<(), Failure> {
        if let Target::File(file) = &self.target {
            file.sync_all().map_err(at(&self.location))?;
        }
        self.finish_unsynced().map(drop)
    }

    /// Completes the file. Returns a local one, which the caller must sync.
    pub(crate) fn finish_unsynced(mut self) -> Result<Option<File>, Failure> {
        match std::mem::replace(&mut self.target, Target::Finished) {
            Target::File(file) => Ok(Some(file)),
            Target::Object(mut upload) => upload.finish().map(|()| None),
            Target::Finished => Ok(None),
        }
    }
}

impl Write for NewFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.location.interrupt.is_cancelled() {
            return Err(io::Error::other("interrupted"));
        }
        match &mut self.target {
            Target::File(file) => file.write(bytes),
            Target::Object(upload) => upload.write(bytes).map_err(io::Error::other),
            Target::Finished => Ok(0),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if matches!(self.target, Target::File(_)) {
            // If this fails, the next attempt to create the file reports it.
            let _ = fs::remove_file(&self.location);
        }
    }
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(Box::pin(future)))
}

/// Reads the rest of the file at `location`, which must have at most `limit` bytes.
pub(crate) fn read_limited(location: &Location, file: impl Read, limit: usize) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    file.take(limit as u64 + 1).read_to_end(&mut bytes).map_err(of_io(location))?;
    if bytes.len() > limit {
        return Err(failure(location, format!("damaged: it exceeds {limit} bytes")));
    }
    Ok(bytes)
}

/// Reports a problem with a file. The cause may quote a backup's content, so it is escaped.
pub(crate) fn failure(path: &(impl AsRef<Path> + ?Sized), cause: impl Display) -> Failure {
    Failure::of_file(path.as_ref(), show::one_line(&cause.to_string()))
}

/// Returns a function for `map_err` that names the file.
pub(crate) fn at<E: Display>(path: &(impl AsRef<Path> + ?Sized)) -> impl Fn(E) -> Failure {
    move |error| failure(path, error)
}

/// Like [`at`], but keeps a [`Failure`] that a reader or a writer has wrapped.
pub(crate) fn of_io(path: &(impl AsRef<Path> + ?Sized)) -> impl Fn(io::Error) -> Failure {
    move |error| error.downcast().unwrap_or_else(at(path))
}
