//! Defines the checkpoint records of layout version 1. They are frozen: a change needs new structs and a new version.
//!
//! ```text
//! 10                               header, in the codec's envelope, which carries the layout version
//! 11 member:u64be                  an origin
//! 12 (id ^ 1<<63):u64be            a lease; the flipped sign bit sorts negative ids first
//! 13 key 00 01 revision:u64be      a version or tombstone; a 00 in the key is written 00 ff
//! 14 member:u64be kind:u8          a raised alarm (feature level 2)
//! 15                               auth settings (feature level 3); absent until the first auth change
//! 16 name                          a user
//! 17 name                          a role
//! 1f                               trailer: counts and the hash
//! ```
//!
//! Layout version 2 (feature level 6) is that of incremental checkpoints. It has no section 13, and counts no versions.

use std::borrow::Cow;

use bytes::Bytes;
use kv_types::codec::{self, CodecError};
use kv_types::{Alarm, AlarmKind, LeaseId, Revision};
use serde::{Deserialize, Serialize, Serializer};

pub(super) const LAYOUT_VERSION: u16 = 1;
pub(super) const INCREMENTAL_LAYOUT_VERSION: u16 = 2;

pub(super) const HEADER: u8 = 0x10;
pub(super) const ORIGIN: u8 = 0x11;
pub(super) const LEASE: u8 = 0x12;
pub(super) const VERSION: u8 = 0x13;
pub(super) const ALARM: u8 = 0x14;
pub(super) const AUTH: u8 = 0x15;
pub(super) const USER: u8 = 0x16;
pub(super) const ROLE: u8 = 0x17;
pub(super) const TRAILER: u8 = 0x1f;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct HeaderV1 {
    /// Index and term.
    pub(super) applied: Option<(u64, u64)>,
    pub(super) revision: Revision,
    pub(super) compact_revision: Revision,
    pub(super) lease_time_ms: u64,
    /// Id, name, feature level.
    pub(super) cluster: Option<(u64, Bytes, u32)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct OriginV1 {
    pub(super) boot: u64,
    pub(super) low_water: u64,
    /// The applied sequence numbers, as inclusive ranges.
    pub(super) applied: Vec<(u64, u64)>,
    pub(super) retired: Vec<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct LeaseV1 {
    pub(super) ttl_s: i64,
    pub(super) expiry_ms: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct VersionV1<'a> {
    #[serde(serialize_with = "as_bytes")]
    pub(super) value: &'a [u8],
    pub(super) create_revision: Revision,
    /// 0 for a tombstone.
    pub(super) version: i64,
    pub(super) lease: LeaseId,
    /// The index among the events of the revision.
    pub(super) sub: u32,
}

/// Decodes the header of either layout, and returns the layout's version with it.
pub(super) fn decode_header(bytes: &[u8]) -> Result<(u16, HeaderV1), CodecError> {
    let decode = |layout| codec::decode(layout, bytes).map(|header| (layout, header));
    decode(INCREMENTAL_LAYOUT_VERSION).or_else(|_| decode(LAYOUT_VERSION))
}

/// Serializes a slice with one copy. By default, serde writes it byte by byte.
fn as_bytes<S: Serializer>(value: &[u8], to: S) -> Result<S::Ok, S::Error> {
    to.serialize_bytes(value)
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TrailerV1 {
    pub(super) origins: u64,
    pub(super) leases: u64,
    pub(super) versions: u64,
    pub(super) hash: u64,
}

/// Encodes an alarm as a record key. The record has no value.
pub(super) fn alarm_key(alarm: Alarm) -> Vec<u8> {
    let mut key = with_number(ALARM, alarm.member);
    key.push(match alarm.kind {
        AlarmKind::NoSpace => 1,
        AlarmKind::Corrupt => 2,
        AlarmKind::DiskFull => 3,
    });
    key
}

/// Parses an alarm's key, without the section byte.
pub(super) fn parse_alarm(rest: &[u8]) -> Option<Alarm> {
    let (kind, member) = rest.split_last()?;
    let kind = match kind {
        1 => AlarmKind::NoSpace,
        2 => AlarmKind::Corrupt,
        3 => AlarmKind::DiskFull,
        _ => return None,
    };
    Some(Alarm { member: parse_number(member)?, kind })
}

/// Encodes the key of a user or a role.
pub(super) fn name_key(section: u8, name: &str) -> Vec<u8> {
    [&[section], name.as_bytes()].concat()
}

/// Parses the key of a user or a role, without the section byte.
pub(super) fn parse_name(rest: &[u8]) -> Option<String> {
    String::from_utf8(rest.to_vec()).ok()
}

const SIGN: u64 = 1 << 63;

pub(super) fn origin_key(member: u64) -> Vec<u8> {
    with_number(ORIGIN, member)
}

pub(super) fn lease_key(id: LeaseId) -> Vec<u8> {
    with_number(LEASE, id as u64 ^ SIGN)
}

fn with_number(section: u8, number: u64) -> Vec<u8> {
    let mut key = vec![section];
    key.extend_from_slice(&number.to_be_bytes());
    key
}

pub(super) fn version_key(key: &[u8], revision: Revision) -> Vec<u8> {
    let mut out = Vec::with_capacity(key.len() + 11);
    out.push(VERSION);
    for &byte in key {
        out.push(byte);
        if byte == 0 {
            out.push(0xff);
        }
    }
    out.extend_from_slice(&[0, 1]);
    out.extend_from_slice(&(revision as u64).to_be_bytes());
    out
}

/// Parses a big-endian `u64`, such as the member id in an origin's key.
pub(super) fn parse_number(rest: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(rest.try_into().ok()?))
}

/// Parses a lease's key, without the section byte.
pub(super) fn parse_lease(rest: &[u8]) -> Option<LeaseId> {
    Some((parse_number(rest)? ^ SIGN) as LeaseId)
}

/// Parses a version's key, without the section byte, into the store key and the revision.
pub(super) fn parse_version(rest: &[u8]) -> Option<(Cow<'_, [u8]>, Revision)> {
    let (key, revision) = rest.split_last_chunk()?;
    let written = key.strip_suffix(&[0, 1])?;
    let revision = u64::from_be_bytes(*revision) as Revision;
    if !written.contains(&0) {
        return Some((written.into(), revision));
    }
    let mut key = Vec::with_capacity(written.len());
    let mut bytes = written.iter();
    while let Some(byte) = bytes.next() {
        if *byte == 0 && bytes.next() != Some(&0xff) {
            return None;
        }
        key.push(*byte);
    }
    Some((key.into(), revision))
}
