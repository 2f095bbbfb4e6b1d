//! Encodes a log entry's payload. The log, replication and forwarded batches all use this format.
//!
//! ```text
//! version u8 = 1 | kind u8 | kind 0 blank      : nothing
//!                          | kind 1 batch      : stamped u8 | term u64 | lease time ms u64 | Batch without stamp
//!                          | kind 2 membership : its record, version 1
//!                          | kind 3 membership : its record, version 2
//! ```
//! Integers are little endian. The stamp has a fixed offset, so a leader can stamp a forwarded batch without decoding
//! it. A command is encoded once, by the task that proposes it. A batch concatenates those bytes in exactly the
//! codec's layout of a [`Batch`]. The log and the transport add checksums, so the payload has none.

use bytes::{BufMut, Bytes, BytesMut};
use kv_types::codec::{CodecError, decode_body, encode_body};
use kv_types::limits::MAX_ENCODED_BYTES;
use kv_types::{Batch, LeaseStamp, Origin};

use super::member_record::Record;
use super::{Entry, EntryPayload, Proposal, log_id};

const VERSION: u8 = 1;
const BLANK: u8 = 0;
const BATCH: u8 = 1;
const MEMBERSHIP_V1: u8 = 2;
const MEMBERSHIP_V2: u8 = 3;
/// Bytes of the version, the kind and the stamp.
const BATCH_HEADER: usize = 2 + 1 + 8 + 8;

/// Builds an unstamped batch from commands that are already encoded.
pub(crate) fn batch<'a>(
    origin: Origin,
    low_water: u64,
    commands: impl ExactSizeIterator<Item = (u64, &'a [u8])> + Clone,
) -> BytesMut {
    let bytes: usize = commands.clone().map(|(_, command)| 8 + command.len()).sum();
    let mut out = BytesMut::with_capacity(BATCH_HEADER + 33 + bytes);
    out.put_u8(VERSION);
    out.put_u8(BATCH);
    out.put_bytes(0, BATCH_HEADER - 2);
    out.put_u64_le(origin.member);
    out.put_u64_le(origin.boot);
    out.put_u64_le(low_water);
    out.put_u8(0); // The batch's own stamp field is always `None`: the stamp is in the header.
    out.put_u64_le(commands.len() as u64);
    for (seq, command) in commands {
        out.put_u64_le(seq);
        out.put_slice(command);
    }
    out
}

/// Writes `stamp` into the header of an encoded batch. Returns false if the bytes are not a batch.
#[must_use]
pub(crate) fn stamp(batch: &mut [u8], stamp: Option<LeaseStamp>) -> bool {
    if batch.len() < BATCH_HEADER || batch[0] != VERSION || batch[1] != BATCH {
        return false;
    }
    let LeaseStamp { term, lease_time_ms } = stamp.unwrap_or(LeaseStamp { term: 0, lease_time_ms: 0 });
    batch[2] = u8::from(stamp.is_some());
    batch[3..11].copy_from_slice(&term.to_le_bytes());
    batch[11..19].copy_from_slice(&lease_time_ms.to_le_bytes());
    true
}

/// Decodes a batch, including the stamp in its header.
pub(crate) fn decode_batch(bytes: &[u8]) -> Result<Batch, CodecError> {
    if bytes.len() < BATCH_HEADER {
        return Err(CodecError::Short { have: bytes.len(), need: BATCH_HEADER });
    }
    if bytes[0] != VERSION {
        return Err(CodecError::Version { found: bytes[0].into(), supported: VERSION.into() });
    }
    let mut batch: Batch = decode_body(&bytes[BATCH_HEADER..])?;
    let number =
        |offset: usize| u64::from_le_bytes(bytes[offset..offset + 8].try_into().expect("eight bytes"));
    batch.stamp = match bytes[2] {
        0 => None,
        _ => Some(LeaseStamp { term: number(3), lease_time_ms: number(11) }),
    };
    Ok(batch)
}

/// Encodes an entry's payload for storage. A batch's bytes are shared, not copied.
pub(crate) fn encode_entry(payload: &EntryPayload) -> Result<Bytes, CodecError> {
    Ok(match payload {
        EntryPayload::Blank => Bytes::from_static(&[VERSION, BLANK]),
        EntryPayload::Normal(proposal) => proposal.0.clone(),
        EntryPayload::Membership(membership) => {
            let (kind, body) = match Record::from(membership) {
                Record::V1(record) => (MEMBERSHIP_V1, encode_body(&record)?),
                Record::V2(record) => (MEMBERSHIP_V2, encode_body(&record)?),
            };
            let mut out = Vec::with_capacity(2 + body.len());
            out.extend_from_slice(&[VERSION, kind]);
            out.extend_from_slice(&body);
            out.into()
        }
    })
}

/// Decodes a stored entry.
pub(crate) fn decode_entry(term: u64, index: u64, bytes: Bytes) -> Result<Entry, CodecError> {
    if bytes.len() < 2 {
        return Err(CodecError::Short { have: bytes.len(), need: 2 });
    }
    if bytes[0] != VERSION {
        return Err(CodecError::Version { found: bytes[0].into(), supported: VERSION.into() });
    }
    let payload = match bytes[1] {
        BLANK => EntryPayload::Blank,
        BATCH => EntryPayload::Normal(Proposal(bytes)),
        MEMBERSHIP_V1 => EntryPayload::Membership(Record::V1(decode_body(&bytes[2..])?).try_into()?),
        MEMBERSHIP_V2 => EntryPayload::Membership(Record::V2(decode_body(&bytes[2..])?).try_into()?),
        kind => return Err(CodecError::Body(format!("entry kind {kind} is unknown"))),
    };
    Ok(Entry { log_id: log_id(term, index), payload })
}

/// Size limit of a batch in the log. The codec decodes nothing above `MAX_ENCODED_BYTES`, and the log adds a header.
pub(crate) const MAX_BATCH_ENTRY_BYTES: usize = MAX_ENCODED_BYTES - 1024;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use kv_types::{Command, PutRequest, Sequenced};

    use super::*;
    use crate::types::Membership;
    use crate::types::member::Member;

    fn commands() -> Vec<Sequenced> {
        let put = PutRequest { key: "k".into(), value: vec![7; 300].into(), ..PutRequest::default() };
        vec![
            Sequenced { seq: 1, command: Command::RegisterOrigin },
            Sequenced { seq: 9, command: Command::Put(put) },
            Sequenced { seq: 10, command: Command::LeaseKeepAlive { ids: vec![1, 2] } },
        ]
    }

    #[test]
    fn a_batch_put_together_reads_as_the_codec_wrote_it() {
        let origin = Origin { member: 3, boot: 4 };
        let want = Batch { origin, low_water: 8, stamp: None, commands: commands() };
        let encoded: Vec<(u64, Vec<u8>)> =
            want.commands.iter().map(|s| (s.seq, encode_body(&s.command).unwrap())).collect();
        let mut bytes = batch(origin, 8, encoded.iter().map(|(seq, c)| (*seq, c.as_slice())));
        assert_eq!(&bytes[BATCH_HEADER..], encode_body(&want).unwrap());
        assert_eq!(decode_batch(&bytes).unwrap(), want);

        let stamped = LeaseStamp { term: 5, lease_time_ms: 77 };
        assert!(stamp(&mut bytes, Some(stamped)));
        assert_eq!(decode_batch(&bytes).unwrap().stamp, Some(stamped));
        let entry = decode_entry(5, 6, bytes.freeze()).unwrap();
        assert!(matches!(entry.payload, EntryPayload::Normal(_)));
    }

    #[test]
    fn membership_and_blank_survive_the_round_trip() {
        let node = |n: &str| Member {
            name: n.into(),
            peer_addr: format!("{n}:1"),
            client_addr: format!("{n}:2"),
            ..Member::default()
        };
        let mut nodes = BTreeMap::from([(1, node("a")), (2, node("b")), (3, node("c"))]);
        let founders = Membership::new(vec![[1, 2].into(), [1].into()], nodes.clone()).unwrap();
        nodes.insert(4, Member { peer_addr: "d:1".into(), ..Member::default() });
        let with_unstarted_member = Membership::new(vec![[1, 2, 3].into()], nodes).unwrap();
        for (payload, kind) in [
            (EntryPayload::Membership(founders), MEMBERSHIP_V1),
            (EntryPayload::Membership(with_unstarted_member), MEMBERSHIP_V2),
            (EntryPayload::Blank, BLANK),
        ] {
            let bytes = encode_entry(&payload).unwrap();
            assert_eq!(bytes[1], kind, "a payload uses the oldest format that can hold it");
            assert_eq!(decode_entry(1, 2, bytes).unwrap().payload, payload);
        }
    }

    #[test]
    fn a_foreign_payload_is_not_stamped() {
        assert!(!stamp(&mut [VERSION, BLANK], None));
        assert!(!stamp(&mut [9; 64], None));
        assert!(decode_entry(1, 1, Bytes::from_static(&[2, 0])).is_err());
    }
}
