//! Passes a file from its node to the client, and keeps the values of the job's secrets out of it.
//!
//! Bytes are released only once they cannot be the start of a value. A transfer always starts at the file's first byte,
//! because a range could split a value.

use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use bytes::Bytes;
use flink_api::mask::{HIDDEN, Mask};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use thiserror::Error;
use tokio::time::timeout;

/// How much of a file is searched before the response starts. A value in that part gets an error status.
const LOOKAHEAD_BYTES: usize = 1 << 20;
/// A file of up to this size is searched as a whole, because it may be a copy of a short value.
const SHORT_FILE_BYTES: u64 = 64;
/// A frozen node keeps its connection open.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a transfer ends before the file does.
#[derive(Debug, PartialEq, Eq, Error)]
pub(super) enum Cut {
    #[error("the file contains the value of a secret")]
    Secret,
    #[error("the transfer from the node broke: the node has failed, or the job has truncated the file")]
    Broken,
}

/// What a value in the file causes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnSecret {
    Fail,
    Replace,
}

/// A file in transit.
pub(super) struct Content {
    chunks: BodyDataStream,
    size: u64,
    mask: Mask,
    on_secret: OnSecret,
    /// Received, and not yet released.
    pending: Vec<u8>,
    has_ended: bool,
}

impl Content {
    pub(crate) fn new(body: Body, size: u64, mask: Mask, on_secret: OnSecret) -> Self {
        Self { chunks: body.into_data_stream(), size, mask, on_secret, pending: Vec::new(), has_ended: false }
    }

    /// Returns the size of the response, unless a replacement may change it.
    pub(crate) fn exact_size(&self) -> Option<u64> {
        (self.on_secret == OnSecret::Fail || self.mask.is_empty()).then_some(self.size)
    }

    /// Returns a body that ends with an error if the transfer is cut.
    pub(crate) async fn into_body(mut self) -> Result<Body, Cut> {
        let mut head = Vec::new();
        while !self.mask.is_empty()
            && head.len() <= LOOKAHEAD_BYTES
            && let Some(chunk) = self.next().await?
        {
            head.extend_from_slice(&chunk);
        }
        let rest = stream::try_unfold(self, async |mut content| {
            Ok::<_, Cut>(content.next().await?.map(|chunk| (chunk, content)))
        });
        let chunks = stream::iter([Ok(Bytes::from(head))]).chain(rest);
        Ok(Body::from_stream(chunks.try_filter(|chunk| std::future::ready(!chunk.is_empty()))))
    }

    /// Searches the whole file, and discards it.
    pub(crate) async fn check(mut self) -> Result<(), Cut> {
        while !self.mask.is_empty() && self.next().await?.is_some() {}
        Ok(())
    }

    /// Returns the next bytes to release, which may be none yet.
    async fn next(&mut self) -> Result<Option<Bytes>, Cut> {
        if self.has_ended {
            return Ok(None);
        }
        let Ok(Ok(chunk)) = timeout(STALL_TIMEOUT, self.chunks.try_next()).await else {
            return Err(Cut::Broken);
        };
        self.has_ended = chunk.is_none();
        if self.mask.is_empty() {
            return Ok(chunk);
        }
        self.pending.extend_from_slice(&chunk.unwrap_or_default());
        let is_short = self.size <= SHORT_FILE_BYTES;
        if is_short && !self.has_ended {
            return Ok(Some(Bytes::new()));
        }
        let is_value = is_short && self.mask.is_short_value(&self.pending);
        let released = match self.on_secret {
            OnSecret::Fail if is_value => None,
            OnSecret::Fail => self.mask.take_unaltered(&mut self.pending, self.has_ended),
            OnSecret::Replace if is_value => Some(HIDDEN.into()),
            OnSecret::Replace => Some(self.mask.take(&mut self.pending, self.has_ended)),
        };
        released.map(|bytes| Some(bytes.into())).ok_or(Cut::Secret)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns what is released of a file that arrives in chunks of `step` bytes, and how the transfer ends.
    async fn transfer(file: &str, step: usize, on_secret: OnSecret) -> (String, Result<(), Cut>) {
        let mask = Mask::new(&[("A".into(), b"open-sesame".into()), ("B".into(), b"pin\n".into())]);
        let chunks = Vec::from_iter(file.as_bytes().chunks(step).map(|chunk| Ok::<_, Cut>(chunk.to_vec())));
        let body = Body::from_stream(stream::iter(chunks));
        let (mut content, mut released) =
            (Content::new(body, file.len() as u64, mask, on_secret), String::new());
        loop {
            match content.next().await {
                Ok(Some(chunk)) => released += std::str::from_utf8(&chunk).unwrap(),
                end => return (released, end.map(drop)),
            }
        }
    }

    #[tokio::test]
    async fn no_byte_of_a_value_is_released_however_the_file_arrives() {
        let text = "x".repeat(70);
        let clean = format!("{text} pin open-ses open-");
        for step in 1..90 {
            assert_eq!(transfer(&clean, step, OnSecret::Fail).await, (clean.clone(), Ok(())));
            for leaky in [format!("{text}open-sesame"), format!("{text}open-ses")] {
                let (released, end) = transfer(&leaky, step, OnSecret::Fail).await;
                assert!(text.starts_with(&released) && end == Err(Cut::Secret), "{released}");
                assert_eq!(
                    transfer(&leaky, step, OnSecret::Replace).await,
                    (format!("{text}******"), Ok(()))
                );
            }
            assert_eq!(transfer("pin\n", step, OnSecret::Fail).await, (String::new(), Err(Cut::Secret)));
            assert_eq!(transfer("pin\n", step, OnSecret::Replace).await, (HIDDEN.to_owned(), Ok(())));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_stalls_cuts_the_transfer() {
        let body = Body::from_stream(stream::pending::<Result<Bytes, Cut>>());
        assert_eq!(Content::new(body, 1, Mask::default(), OnSecret::Fail).next().await, Err(Cut::Broken));
    }
}
