//! Provides the types with which a record keeps what a later release has stored in it.
//!
//! Every stored struct ends with a flattened `extra`, which takes the fields that this release does not know. A record has
//! an [`Extra`]. A nested value that is compared, or used as a key, has [`UnknownFields`].

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};
use std::ops::{Deref, DerefMut};

use kv_client::Extra;
use serde::de::value::StrDeserializer;
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

/// The fields of a nested value that only a later release knows. Comparisons ignore them, so a stored reference to a node
/// or a package still equals the one that this release builds.
#[derive(Debug, Clone, Default)]
pub struct UnknownFields(Option<Box<Extra>>);

impl UnknownFields {
    /// The unknown fields of a value that this release creates.
    pub const NONE: Self = Self(None);

    /// A value that equals its default may still have unknown fields, and must then be stored.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }
}

impl Serialize for UnknownFields {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.as_deref().unwrap_or(&Extra::new()).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for UnknownFields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let fields = Extra::deserialize(deserializer)?;
        Ok(Self((!fields.is_empty()).then(|| Box::new(fields))))
    }
}

impl PartialEq for UnknownFields {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for UnknownFields {}

impl PartialOrd for UnknownFields {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for UnknownFields {
    fn cmp(&self, _: &Self) -> Ordering {
        Ordering::Equal
    }
}

impl Hash for UnknownFields {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// Adds an `extra` to a stored struct that cannot have its own, because it is `Copy` or is also the body of a request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extensible<T> {
    /// The fields that this release knows.
    #[serde(flatten)]
    pub known: T,
    #[serde(flatten)]
    extra: UnknownFields,
}

impl<T> From<T> for Extensible<T> {
    fn from(known: T) -> Self {
        Self { known, extra: UnknownFields::NONE }
    }
}

impl<T> Deref for Extensible<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.known
    }
}

impl<T> DerefMut for Extensible<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.known
    }
}

/// A stored enum with a `#[serde(other)]` variant. The name of a later release's variant is read as that one, and is written
/// back unchanged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenEnum<T> {
    /// The variant that this release acts on.
    pub known: T,
    later_name: Option<Box<str>>,
}

impl<T> OpenEnum<T> {
    /// True if this release does not know the stored variant.
    pub(crate) fn is_of_later_release(&self) -> bool {
        self.later_name.is_some()
    }
}

impl<T> From<T> for OpenEnum<T> {
    fn from(known: T) -> Self {
        Self { known, later_name: None }
    }
}

impl<T> Deref for OpenEnum<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.known
    }
}

impl<T: PartialEq> PartialEq<T> for OpenEnum<T> {
    fn eq(&self, other: &T) -> bool {
        self.known == *other
    }
}

impl<T: Serialize> Serialize for OpenEnum<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.later_name {
            Some(name) => serializer.serialize_str(name),
            None => self.known.serialize(serializer),
        }
    }
}

impl<'de, T: Serialize + DeserializeOwned> Deserialize<'de> for OpenEnum<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        let known = T::deserialize(StrDeserializer::<D::Error>::new(&name))?;
        let is_later = serde_json::to_value(&known).map_err(D::Error::custom)? != name;
        Ok(Self { known, later_name: is_later.then(|| name.into()) })
    }
}

/// True for a value that the stored form omits.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Reads a value of another type as the default, for a field that must not damage its record.
pub(crate) fn or_default<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(Value::deserialize(deserializer)?).unwrap_or_default())
}
