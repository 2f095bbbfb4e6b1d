//! Defines the bodies through which an admin without a certificate checks the store and its records.

use std::sync::Arc;

use base64::DecodeError;
use base64::prelude::{BASE64_STANDARD as BASE64, Engine as _};
use cluster_clock::{Agreement, Role, Voter, WrongClock};
use kv_types::{KeyRange, KeyValue, RangeReply, RangeRequest};
use records::record::{SecurityStatus, Settings};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The store's members as a dispatcher reaches them, and the active alarms.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct StoreMembers {
    /// The members, ordered by name.
    pub members: Vec<StoreMember>,
    /// The alarms.
    pub alarms: Vec<StoreAlarm>,
    /// How well the hosts' clocks agree. Absent if the store does not report that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clocks: Option<StoreClocks>,
}

/// The cluster's time, and the processes whose clocks differ from it.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct StoreClocks {
    /// The time on which most hosts agree, in milliseconds since the Unix epoch.
    pub now: u64,
    /// True if no time has more than half of the hosts.
    pub is_split: bool,
    /// The first ten processes whose clocks differ by more than 2 s.
    pub wrong: Vec<ClockOffset>,
    /// The number of further ones.
    pub unlisted: usize,
    /// The number of dispatchers and nodes whose clocks were compared.
    pub members: usize,
}

/// A process whose clock differs from the cluster's time.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct ClockOffset {
    /// `replica`, `dispatcher` or `node`.
    #[schema(value_type = String)]
    pub role: Role,
    /// The process's name.
    pub name: String,
    /// By how many milliseconds its clock is ahead.
    pub offset_ms: i64,
}

impl StoreClocks {
    /// Describes the agreement of the hosts' clocks at the time `now`.
    pub fn new(Agreement { is_split, wrong, unlisted, members }: Agreement, now: u64) -> Self {
        let row =
            |WrongClock { voter: Voter { role, name }, offset_ms }| ClockOffset { role, name, offset_ms };
        Self { now, is_split, wrong: wrong.into_iter().map(row).collect(), unlisted, members }
    }

    /// Reverses [`Self::new`].
    pub fn into_agreement(self) -> Agreement {
        let clock =
            |ClockOffset { role, name, offset_ms }| WrongClock { voter: Voter { role, name }, offset_ms };
        Agreement {
            is_split: self.is_split,
            wrong: self.wrong.into_iter().map(clock).collect(),
            unlisted: self.unlisted,
            members: self.members,
        }
    }
}

/// One member of the store. If it has an `error`, the fields after that one have no meaning.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct StoreMember {
    /// The member's id.
    pub id: u64,
    /// Its name, which is empty until it has started.
    pub name: String,
    /// Its client URL.
    pub url: Option<String>,
    /// False for a learner.
    pub is_voter: bool,
    /// Why it has not reported its status.
    pub error: Option<String>,
    /// The id of the leader that it knows.
    pub leader: Option<u64>,
    /// The version of its binary.
    pub version: String,
    /// The cluster's feature level as it knows it.
    pub feature_level: u64,
    /// Its Raft term.
    pub term: u64,
    /// The index of the last log entry that it has applied.
    pub applied: u64,
    /// The alarms and failures that it lists.
    pub problems: Vec<String>,
    /// How it protects its ports.
    #[schema(value_type = Option<Object>)]
    pub security: Option<SecurityStatus>,
    /// Its `quota` in bytes, or 0 if it has reported none.
    pub quota: u64,
    /// Its values of the config keys that act on the whole cluster.
    #[schema(value_type = Option<Object>)]
    pub settings: Option<Settings>,
    /// The kinds of requests that it is rejecting, such as `writes, logins`, while it is overloaded.
    pub rejected_work: Option<String>,
}

/// An active alarm.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct StoreAlarm {
    /// The id of the member that has raised it.
    pub member: u64,
    /// `NOSPACE` or `CORRUPT`.
    pub kind: String,
}

/// Key ranges to read in one transaction.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct StoreRanges {
    /// At most 128 ranges.
    pub ranges: Vec<StoreRange>,
}

/// One range of records, with the fields of etcd's range request.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, rename_all = "kebab-case")]
pub struct StoreRange {
    /// The first key, in Base64.
    key: String,
    /// The key after the last one, in Base64. If it is empty, only `key` is read.
    end: String,
    /// The revision to read at, or 0 for the current one.
    revision: i64,
    /// The most keys, or 0 for all.
    limit: i64,
    /// Whether to leave out the values.
    keys_only: bool,
    /// Whether only to count the keys.
    count_only: bool,
    /// Leaves out the keys that were last changed before this revision.
    min_mod_revision: i64,
}

impl From<RangeRequest> for StoreRange {
    fn from(request: RangeRequest) -> Self {
        let RangeRequest { range, revision, limit, keys_only, count_only, min_mod_revision, .. } = request;
        let (key, end) = (BASE64.encode(range.key), BASE64.encode(range.end));
        Self { key, end, revision, limit, keys_only, count_only, min_mod_revision }
    }
}

impl TryFrom<StoreRange> for RangeRequest {
    type Error = DecodeError;

    fn try_from(range: StoreRange) -> Result<Self, DecodeError> {
        let StoreRange { key, end, revision, limit, keys_only, count_only, min_mod_revision } = range;
        let range = KeyRange { key: BASE64.decode(key)?.into(), end: BASE64.decode(end)?.into() };
        Ok(Self { range, revision, limit, keys_only, count_only, min_mod_revision, ..Self::default() })
    }
}

/// The result of each range.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct StorePages {
    /// The store's current revision.
    pub revision: i64,
    /// The results, in the order of the ranges.
    pub pages: Vec<StorePage>,
}

/// The result of one range.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct StorePage {
    /// The records, ordered by key.
    entries: Vec<StoreEntry>,
    /// True if the limit has left keys out.
    more: bool,
    /// The number of keys in the range.
    count: i64,
}

/// A key with its stored bytes.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct StoreEntry {
    /// The key, in Base64.
    key: String,
    /// The value, in Base64.
    value: String,
    /// The revision that created the key.
    create_revision: i64,
    /// The revision that last changed it.
    mod_revision: i64,
    /// The number of its puts.
    version: i64,
    /// The id of its lease, or 0.
    lease: i64,
}

impl From<RangeReply> for StorePage {
    fn from(RangeReply { kvs, more, count }: RangeReply) -> Self {
        let entry = |kv: Arc<KeyValue>| {
            let KeyValue { create_revision, mod_revision, version, lease, .. } = *kv;
            StoreEntry {
                key: BASE64.encode(&kv.key),
                value: BASE64.encode(&kv.value),
                create_revision,
                mod_revision,
                version,
                lease,
            }
        };
        Self { entries: kvs.into_iter().map(entry).collect(), more, count }
    }
}

impl TryFrom<StorePage> for RangeReply {
    type Error = DecodeError;

    fn try_from(StorePage { entries, more, count }: StorePage) -> Result<Self, DecodeError> {
        let kv = |StoreEntry { key, value, create_revision, mod_revision, version, lease }| {
            let (key, value) = (BASE64.decode(key)?.into(), BASE64.decode(value)?.into());
            Ok(Arc::new(KeyValue { key, value, create_revision, mod_revision, version, lease }))
        };
        Ok(Self { kvs: entries.into_iter().map(kv).collect::<Result<_, DecodeError>>()?, more, count })
    }
}
