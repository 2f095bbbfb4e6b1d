//! Encodes the membership that a generation stores beside its records.

use kv_types::codec;
use serde::{Deserialize, Serialize};

use crate::types::member_record::Record as Members;
use crate::types::{StoredMembership, log_id, term_of};

/// The metadata that a generation stores with its records. It has the version of the membership's record.
#[derive(Debug, Serialize, Deserialize)]
struct Extra<M> {
    /// Term and index of the entry the membership comes from.
    membership_at: Option<(u64, u64)>,
    membership: M,
}

/// Encodes a membership for a generation or a transfer.
pub(crate) fn encode_extra(membership: &StoredMembership) -> Vec<u8> {
    let membership_at = membership.log_id().as_ref().map(|id| (term_of(id), id.index));
    let encoded = match Members::from(membership.membership()) {
        Members::V1(membership) => codec::encode(1, &Extra { membership_at, membership }),
        Members::V2(membership) => codec::encode(2, &Extra { membership_at, membership }),
    };
    encoded.expect("a membership is far below the codec's limit")
}

/// Decodes the output of [`encode_extra`], in either version.
pub(crate) fn decode_extra(bytes: &[u8]) -> Result<StoredMembership, codec::CodecError> {
    let (at, record) = match codec::decode(1, bytes) {
        Ok(Extra { membership_at, membership }) => (membership_at, Members::V1(membership)),
        Err(codec::CodecError::Version { .. }) => {
            let Extra { membership_at, membership } = codec::decode(2, bytes)?;
            (membership_at, Members::V2(membership))
        }
        Err(error) => return Err(error),
    };
    Ok(StoredMembership::new(at.map(|(term, index)| log_id(term, index)), record.try_into()?))
}
