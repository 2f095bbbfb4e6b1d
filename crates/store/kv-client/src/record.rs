//! Encodes records as JSON with a version field `"v"`.
//!
//! A record of a newer version is not read. Unknown fields are kept in the record's flattened `extra`, so they survive
//! a rewrite.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

/// The number of fields among which the cause of a damaged record is searched. Each costs one decoding.
const MAX_FIELDS_SEARCHED: usize = 64;

/// The fields of a record that this binary does not know. They are preserved when the record is rewritten.
pub type Extra = serde_json::Map<String, serde_json::Value>;

/// A value of the store. Each record has a `#[serde(flatten)] extra: Extra` field.
pub trait Record: Serialize + DeserializeOwned + Clone + Send + Sync + 'static {
    /// The version written, and the newest that can be read.
    const VERSION: u32 = 1;
}

/// Why a value could not be read.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RecordError {
    /// The record has a newer version, so rewriting it could lose data.
    #[error("record version {found} is newer than the supported version {supported}: use a newer binary")]
    Newer {
        /// The record's version.
        found: u32,
        /// The newest version that this binary reads.
        supported: u32,
    },
    /// The value is not a valid record of this kind.
    #[error("not a readable record: {0}")]
    Malformed(String),
}

#[derive(Serialize)]
struct Versioned<'a, T> {
    v: u32,
    #[serde(flatten)]
    record: &'a T,
}

/// Encodes a record with its version.
pub fn to_bytes<T: Record>(record: &T) -> Bytes {
    // Records are plain structs with string keys: serialization cannot fail, and a value that cannot be written is
    // a bug that must not become an empty record.
    let text =
        serde_json::to_vec(&Versioned { v: T::VERSION, record }).expect("a record always serializes to JSON");
    Bytes::from(text)
}

/// Decodes a record, and fails if its version is newer than [`Record::VERSION`].
pub fn from_bytes<T: Record>(bytes: &[u8]) -> Result<T, RecordError> {
    #[cfg(feature = "testing")]
    if let Some(decoded) = crate::testing::memo::recall(std::any::TypeId::of::<T>(), bytes, &|| {
        std::rc::Rc::new(decode::<T>(bytes))
    }) {
        return decoded
            .downcast_ref::<Result<T, RecordError>>()
            .expect("it is stored under its type")
            .clone();
    }
    decode(bytes)
}

fn decode<T: Record>(bytes: &[u8]) -> Result<T, RecordError> {
    // A record as `to_bytes` writes it is parsed in one pass. Other forms, and errors, take the general way.
    let direct = without_leading_version(bytes, T::VERSION).and_then(|text| serde_json::from_str(&text).ok());
    if let Some(record) = direct {
        return Ok(record);
    }
    let fields = without_version(bytes, T::VERSION)?;
    let parse = |fields: &Extra| {
        let text = serde_json::to_string(fields).expect("a JSON object always serializes");
        serde_json::from_str::<T>(&text).map_err(|error| without_position(&error))
    };
    parse(&fields).map_err(|error| malformed(error, &fields, &|fields| parse(fields).err()))
}

/// serde does not name the field that has a wrong type. For an optional field, removing it removes the error.
fn malformed(error: String, fields: &Extra, error_of: &dyn Fn(&Extra) -> Option<String>) -> RecordError {
    let is_cause = |name: &&String| {
        let mut others = fields.clone();
        others.remove(*name);
        error_of(&others).is_none_or(|other| other != error && !other.starts_with("missing field"))
    };
    let cause = fields.keys().take(MAX_FIELDS_SEARCHED).find(is_cause);
    RecordError::Malformed(cause.map(|name| format!("field `{name}`: {error}")).unwrap_or(error))
}

/// Removes the version from a record that starts with a supported one, and has no second.
fn without_leading_version(bytes: &[u8], supported: u32) -> Option<String> {
    let (version, rest) = std::str::from_utf8(bytes).ok()?.strip_prefix(r#"{"v":"#)?.split_at_checked(1)?;
    let fields =
        rest.strip_prefix(',').filter(|fields| fields.starts_with('"') && !fields.contains(r#""v""#))?;
    (version.parse::<u32>().ok()? <= supported).then(|| ["{", fields].concat())
}

/// Checks the version of a record in any form, and removes it.
fn without_version(bytes: &[u8], supported: u32) -> Result<Extra, RecordError> {
    let mut fields: Extra =
        serde_json::from_slice(bytes).map_err(|error| RecordError::Malformed(error.to_string()))?;
    match fields.remove("v").and_then(|v| v.as_u64()).and_then(|v| u32::try_from(v).ok()) {
        Some(found) if found > supported => Err(RecordError::Newer { found, supported }),
        Some(_) => Ok(fields),
        None => Err(RecordError::Malformed("the version field \"v\" is missing".into())),
    }
}

/// The error's position is not one in the stored text.
fn without_position(error: &serde_json::Error) -> String {
    let position = format!(" at line {} column {}", error.line(), error.column());
    error.to_string().trim_end_matches(&position).to_owned()
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    struct Sample {
        name: String,
        #[serde(flatten)]
        extra: Extra,
    }
    impl Record for Sample {}

    #[test]
    fn unknown_fields_survive_a_rewrite() {
        let mut sample: Sample = from_bytes(br#"{"v":1,"name":"a","later":{"deep":[1,2]}}"#).unwrap();
        sample.name = "b".into();
        let text = String::from_utf8(to_bytes(&sample).to_vec()).unwrap();
        assert_eq!(text, r#"{"v":1,"name":"b","later":{"deep":[1,2]}}"#);
    }

    #[test]
    fn a_newer_version_is_rejected() {
        let error = from_bytes::<Sample>(br#"{"v":2,"name":"a"}"#).unwrap_err();
        assert_eq!(error, RecordError::Newer { found: 2, supported: 1 });
        assert_eq!(from_bytes::<Sample>(br#"{"v":1,"name":"a","v":2}"#), Err(error));
        assert!(matches!(from_bytes::<Sample>(b"{}"), Err(RecordError::Malformed(_))));
        assert!(matches!(from_bytes::<Sample>(b"\xff"), Err(RecordError::Malformed(_))));
    }

    #[test]
    fn the_place_of_the_version_changes_nothing() {
        for fields in [r#""name":"a","later":1"#, r#""name":"a","name":"b""#, r#""name":1"#, r#""later":1"#] {
            let read = |text: String| from_bytes::<Sample>(text.as_bytes());
            assert_eq!(read(format!(r#"{{"v":1,{fields}}}"#)), read(format!(r#"{{ {fields}, "v": 1 }}"#)));
        }
        assert_eq!(
            from_bytes::<Sample>(br#"{"v":1}"#),
            Err(RecordError::Malformed("missing field `name`".into()))
        );
        assert!(matches!(
            from_bytes::<Sample>(br#"{"v":12,"name":"a"}"#),
            Err(RecordError::Newer { found: 12, .. })
        ));
    }
}
