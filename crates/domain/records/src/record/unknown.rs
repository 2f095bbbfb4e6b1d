//! Preserves the fields of later releases in nested structs that cannot have a flattened `extra`.
//!
//! A struct that is `Copy`, for example, cannot have that field. The struct that contains it keeps
//! the unknown fields instead: whatever its stored JSON has, and the JSON of the decoded value lacks.

use serde_json::Value;

/// The unknown fields of a value at any depth, each with the path to its object. Lists are not searched.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Unknown(Vec<(Vec<String>, String, Value)>);

impl Unknown {
    /// Collects the fields that `stored` has and `known` lacks.
    pub(crate) fn of(stored: &Value, known: &Value) -> Self {
        let mut unknown = Self::default();
        unknown.collect(&mut Vec::new(), stored, known);
        unknown
    }

    fn collect<'a>(&mut self, path: &mut Vec<&'a str>, stored: &'a Value, known: &Value) {
        let (Value::Object(stored), Value::Object(known)) = (stored, known) else { return };
        for (name, value) in stored {
            if let Some(known) = known.get(name) {
                path.push(name);
                self.collect(path, value, known);
                path.pop();
            } else {
                self.0.push((path.iter().map(ToString::to_string).collect(), name.clone(), value.clone()));
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds each field to its object in `known`, unless that object is gone or has a field of that name.
    pub(crate) fn add_to(&self, known: &mut Value) {
        for (path, name, value) in &self.0 {
            if let Some(Value::Object(object)) =
                path.iter().try_fold(&mut *known, |at, step| at.get_mut(step))
            {
                object.entry(name).or_insert_with(|| value.clone());
            }
        }
    }
}

/// Implements serde's traits for a struct that derives them with `remote = "Self"`, and has the skipped field
/// `unknown: Unknown`.
macro_rules! keep_unknown {
    ($name:ident) => {
        impl $name {
            /// Returns the stored form without the fields of later releases.
            pub(crate) fn known_fields(&self) -> serde_json::Value {
                Self::serialize(self, serde_json::value::Serializer)
                    .expect("a record always serializes to JSON")
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if self.unknown.is_empty() {
                    return Self::serialize(self, serializer);
                }
                let mut stored = self.known_fields();
                self.unknown.add_to(&mut stored);
                serde::Serialize::serialize(&stored, serializer)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let stored: serde_json::Value = serde::Deserialize::deserialize(deserializer)?;
                let mut value = Self::deserialize(&stored).map_err(serde::de::Error::custom)?;
                value.unknown = $crate::record::unknown::Unknown::of(&stored, &value.known_fields());
                Ok(value)
            }
        }
    };
}

pub(super) use keep_unknown;
