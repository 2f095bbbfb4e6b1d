//! Finds jobs by a prefix of their id, with one bounded read of keys.

use std::fmt;
use std::str::FromStr;

use kv_client::{Kv, KvError, TypedKey as _};
use kv_types::{KeyRange, RangeRequest};

use crate::keys::JobKey;
use crate::names::JobId;
use crate::rejection::Rejection;

/// The first 1 to 32 digits of a job id, in lower case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobIdPrefix(String);

impl JobIdPrefix {
    /// The maximum number of ids that [`Self::find`] returns.
    pub(crate) const MAX_MATCHES: usize = 10;

    /// Returns the lowest ids that start with this prefix. It reads no record, so it also finds unreadable jobs.
    pub async fn find(&self, kv: &dyn Kv) -> Result<Vec<JobId>, KvError> {
        let request = RangeRequest {
            range: KeyRange::prefix(format!("{}{self}", JobKey::PREFIX)),
            limit: Self::MAX_MATCHES as i64,
            keys_only: true,
            ..RangeRequest::default()
        };
        let found = kv.range(request).await?.value.kvs;
        Ok(found
            .iter()
            .filter_map(|kv| Some(JobKey::decode(std::str::from_utf8(&kv.key).ok()?)?.job))
            .collect())
    }
}

impl fmt::Display for JobIdPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for JobIdPrefix {
    type Err = Rejection;
    fn from_str(text: &str) -> Result<Self, Rejection> {
        if !(1..=32).contains(&text.len()) || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(Rejection::bad_request("a prefix of a job id is 1 to 32 hexadecimal digits"));
        }
        Ok(Self(text.to_ascii_lowercase()))
    }
}
