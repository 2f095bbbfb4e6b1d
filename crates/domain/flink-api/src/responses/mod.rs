//! Declares the responses of Flink's REST API, with the fields that we read. `testdata/responses` has a recording of each
//! from every supported line.
//!
//! Flink omits a number that it does not know, or sends -1 or `"NaN"`. So every number is an `Option`, and its reader
//! decides what an unknown one means.

mod checkpoints;
mod cluster;
mod jobs;
#[cfg(test)]
mod tests;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

pub use self::checkpoints::*;
pub use self::cluster::*;
pub use self::jobs::*;

/// Declares structs whose fields are unknown or empty if they are missing or have another type. A field that a later
/// Flink changes then does not hide the others.
macro_rules! responses {
    ($($(#[$meta:meta])* struct $name:ident { $($(#[$field_meta:meta])* $field:ident: $type:ty,)* })*) => {$(
        #[derive(Debug, Clone, Default, PartialEq, serde::Deserialize)]
        #[serde(default)]
        $(#[$meta])*
        pub struct $name {
            $($(#[$field_meta])* #[serde(deserialize_with = "super::or_unknown")] pub $field: $type,)*
        }
    )*};
}
use responses;

fn or_unknown<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(field: D) -> Result<T, D::Error> {
    Ok(T::deserialize(Value::deserialize(field)?).unwrap_or_default())
}
