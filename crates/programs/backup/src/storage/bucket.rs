//! Lists, downloads, uploads and deletes the objects of an S3 bucket, one part in memory at a time.

use std::{
    collections::BTreeMap,
    error::Error as _,
    io::{self, Read},
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::{Buf as _, Bytes};
use ctl_client::{
    exit::{Failure, UNAVAILABLE},
    store::innermost,
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::{
    Error, MultipartUpload, ObjectMeta, ObjectStore as _, ObjectStoreExt as _,
    aws::AmazonS3,
    client::HttpError,
    path::{Path as Key, PathPart},
};
use tokio_util::sync::CancellationToken;

use super::{Location, aws, block_on, failure};

/// The size of one request's body. A failed request is retried alone.
const PART_BYTES: u64 = 8 * 1024 * 1024;
/// S3 allows 10,000 parts. The rest is a margin for the overhead of encryption.
const MAX_PARTS: u64 = 9_000;
/// Timeout of a request that only cleans up, so that an interrupted command ends soon.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(3);

/// A client of one bucket.
pub(crate) struct Bucket {
    name: String,
    client: AmazonS3,
    interrupt: CancellationToken,
}

/// The metadata of an object.
#[derive(Clone, Copy)]
pub(crate) struct Object {
    pub size: u64,
    /// By the server's clock.
    pub modified: SystemTime,
}

impl From<&ObjectMeta> for Object {
    fn from(meta: &ObjectMeta) -> Self {
        Self { size: meta.size, modified: meta.last_modified.into() }
    }
}

impl Bucket {
    /// Creates a client from the AWS settings. Sends no request.
    pub(super) fn open(name: &str, interrupt: CancellationToken) -> Result<Self, Failure> {
        Ok(Self { name: name.to_owned(), client: aws::client(name)?, interrupt })
    }

    pub(super) fn location(self: &Arc<Self>, key: Key) -> Location {
        let (path, interrupt) = (self.url(&key).into(), self.interrupt.clone());
        Location { path, object: Some((self.clone(), key)), interrupt }
    }

    fn url(&self, key: &Key) -> String {
        format!("s3://{}/{key}", self.name).trim_end_matches('/').to_owned()
    }

    /// Waits for a request about `key`.
    fn call<T>(&self, key: &Key, request: impl Future<Output = Result<T, Error>>) -> Result<T, Failure> {
        let outcome = block_on(self.interrupt.run_until_cancelled(request));
        let url = self.url(key);
        outcome.ok_or_else(|| failure(&url, "interrupted"))?.map_err(|error| describe(&url, &error))
    }

    /// Returns an object's metadata, or `None` if it does not exist.
    pub(crate) fn head(&self, key: &Key) -> Result<Option<Object>, Failure> {
        self.call(key, async {
            match self.client.head(key).await {
                Err(Error::NotFound { .. }) => Ok(None),
                found => Ok(Some(Object::from(&found?))),
            }
        })
    }

    /// Fails unless the content of an object can be read. A listing also shows one that is archived or has lost its key.
    pub(crate) fn probe(&self, prefix: &Key, name: &str) -> Result<(), Failure> {
        let key = below(prefix, name);
        self.call(&key, self.client.get_range(&key, 0..1)).map(drop)
    }

    /// Returns the last segments of the prefixes directly below `key`.
    pub(super) fn prefixes(&self, key: &Key) -> Result<Vec<String>, Failure> {
        let found = self.call(key, self.client.list_with_delimiter(Some(key)))?;
        Ok(found.common_prefixes.iter().filter_map(Key::filename).map(str::to_owned).collect())
    }

    /// Returns all objects below `prefix`, by their names relative to it.
    pub(crate) fn list(&self, prefix: &Key) -> Result<BTreeMap<String, Object>, Failure> {
        let relative = |meta: ObjectMeta| {
            let name = meta.location.as_ref().strip_prefix(prefix.as_ref()).unwrap_or_default();
            (name.trim_start_matches('/').to_owned(), Object::from(&meta))
        };
        self.call(prefix, self.client.list(Some(prefix)).map_ok(relative).try_collect())
    }

    /// Deletes objects below `prefix`, in no particular order.
    pub(crate) fn delete(&self, prefix: &Key, names: &[impl AsRef<str>]) -> Result<(), Failure> {
        let keys: Vec<_> = names.iter().map(|name| Ok(below(prefix, name.as_ref()))).collect();
        let deleted = self.client.delete_stream(stream::iter(keys).boxed());
        self.call(prefix, deleted.try_for_each(async |_| Ok(())))
    }

    /// Writes an empty object, or renews its modification time. Returns false if that failed.
    pub(crate) async fn touch(&self, key: &Key) -> bool {
        self.client.put(key, Bytes::new().into()).await.is_ok()
    }

    /// Tries to delete an object, even after an interruption.
    pub(crate) fn clean_up(&self, key: &Key) {
        let _ = block_on(async { tokio::time::timeout(CLEANUP_TIMEOUT, self.client.delete(key)).await });
    }

    pub(super) fn download(self: &Arc<Self>, key: &Key, size: u64) -> impl Read + use<> {
        Download { bucket: self.clone(), key: key.clone(), size, requested: 0, part: Bytes::new() }
    }

    pub(super) fn upload(self: &Arc<Self>, key: &Key, size: u64) -> Upload {
        let part_bytes = PART_BYTES.max(size.div_ceil(MAX_PARTS)) as usize;
        Upload { bucket: self.clone(), key: key.clone(), part_bytes, part: Vec::new(), parts: None }
    }
}

/// Appends the segments of `name` to a key. A name from a listing must not be percent-encoded again.
pub(super) fn below(prefix: &Key, name: &str) -> Key {
    let segments = name.split('/').map(|segment| PathPart::parse(segment).unwrap_or_else(|_| segment.into()));
    prefix.parts().chain(segments).collect()
}

/// Shortens an error to the server's error code and message, or to the cause of a failed connection.
fn describe(url: &str, error: &Error) -> Failure {
    if let Some((code, message)) = s3_client::server_error(error) {
        let advice = match code.as_str() {
            "InvalidObjectState" => {
                "; it is in an archive tier: restore it, and exempt the backups from that transition"
            }
            _ => "",
        };
        return failure(url, format!("{code}: {message}{advice}"));
    }
    let text = error.to_string();
    if !std::iter::successors(error.source(), |cause| (*cause).source()).any(|cause| cause.is::<HttpError>())
    {
        return failure(url, text);
    }
    let mut failed = failure(url, format!("{text}: {}", innermost(error)));
    failed.code = UNAVAILABLE;
    failed
}

struct Download {
    bucket: Arc<Bucket>,
    key: Key,
    size: u64,
    requested: u64,
    /// The unread bytes of the last response.
    part: Bytes,
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.part.is_empty() && self.requested < self.size {
            let (start, end) = (self.requested, self.size.min(self.requested + PART_BYTES));
            self.part = Bytes::new();
            let request = self.bucket.client.get_range(&self.key, start..end);
            self.part = self.bucket.call(&self.key, request).map_err(io::Error::other)?;
            self.requested = end;
        }
        (&mut self.part).reader().read(buffer)
    }
}

/// An object that appears only when it is finished. One of several parts is a multipart upload.
pub(super) struct Upload {
    bucket: Arc<Bucket>,
    key: Key,
    part_bytes: usize,
    part: Vec<u8>,
    parts: Option<Box<dyn MultipartUpload>>,
}

impl Upload {
    /// Accepts some of the bytes, and returns how many. All parts but the last have one size, as some servers require.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<usize, Failure> {
        if self.part.len() == self.part_bytes && !bytes.is_empty() {
            self.send_part()?;
            self.part.reserve_exact(self.part_bytes);
        }
        let count = bytes.len().min(self.part_bytes - self.part.len());
        self.part.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn send_part(&mut self) -> Result<(), Failure> {
        let Self { bucket, key, part, parts, .. } = self;
        let parts = match parts {
            Some(parts) => parts,
            None => parts.insert(bucket.call(key, bucket.client.put_multipart(key))?),
        };
        bucket.call(key, parts.put_part(std::mem::take(part).into()))
    }

    pub(crate) fn finish(&mut self) -> Result<(), Failure> {
        if self.parts.is_some() {
            self.send_part()?;
        }
        let Self { bucket, key, part, parts, .. } = self;
        match parts {
            Some(parts) => bucket.call(key, parts.complete())?,
            None => bucket.call(key, bucket.client.put(key, std::mem::take(part).into()))?,
        };
        *parts = None;
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(parts) = &mut self.parts {
            let _ = block_on(async { tokio::time::timeout(CLEANUP_TIMEOUT, parts.abort()).await });
        }
    }
}
