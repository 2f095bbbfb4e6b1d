//! Converts the index of an earlier release when it is read. The backup's files stay as they are.

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

/// Decodes the `backup.json` of any release.
pub(crate) fn decode_index<T: DeserializeOwned>(bytes: &[u8]) -> serde_json::Result<T> {
    // A conversion builds a tree of the whole index, which a current one does not need.
    if let Ok(index) = serde_json::from_slice(bytes) {
        return Ok(index);
    }

    let mut fields: Map<String, Value> = serde_json::from_slice(bytes)?;
    // Up to release 0.5.0, backups had no number. The numbers of later ones start at 1.
    fields.entry("sequence").or_insert(Value::from(0));
    serde_json::from_value(Value::Object(fields))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::Index;

    const PLAIN: &[u8] = include_bytes!("../testdata/backup-v1/backup.json");
    const ENCRYPTED: &[u8] = include_bytes!("../testdata/backup-v2/backup.json");

    #[test]
    fn an_index_without_a_number_precedes_the_numbered_ones() {
        for stored in [PLAIN, ENCRYPTED] {
            let old: Index = decode_index(stored).unwrap();
            assert_eq!(old.sequence, 0);

            let old_position = old.position();
            let numbered = serde_json::to_vec(&Index { sequence: 1, created_ms: 0, ..old }).unwrap();
            let numbered: Index = decode_index(&numbered).unwrap();
            assert!(old_position < numbered.position());
        }
    }
}
