//! Describes the fields of [`RunOptions`] to the code that reads them from requests, flags and files.
//!
//! The descriptions come from the struct's OpenAPI schema, so no other list of the options exists.

use std::sync::LazyLock;

use serde::Deserialize as _;
use serde_json::Value;
use utoipa::PartialSchema as _;
use utoipa::openapi::schema::{SchemaType, Type};
use utoipa::openapi::{RefOr, Schema};

use crate::record::{Mode, RunOptions};
use crate::rejection::Rejection;

/// One field of [`RunOptions`].
#[derive(Debug)]
pub struct OptionDefinition {
    /// The name in JSON and in a query, such as `timeLimit`.
    pub name: String,
    /// The name in a YAML file and in a flag, such as `time-limit`.
    pub key: String,
    /// The form of its value.
    pub kind: OptionKind,
    /// The field's doc comment.
    pub description: String,
}

/// The form of an option's value, which follows from the field's type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OptionKind {
    /// An `Option` of a type that deserializes from a string.
    Text,
    /// An `Option<u32>`.
    WholeNumber,
    /// An `Option<bool>`.
    Boolean,
    /// A `Vec<String>`.
    List,
    /// A `BTreeMap<String, String>`.
    Map,
}

impl OptionKind {
    /// Returns the JSON of an option that is not stated.
    pub(super) fn unstated(self) -> Value {
        match self {
            Self::Text | Self::WholeNumber | Self::Boolean => Value::Null,
            Self::List => Value::Array(Vec::new()),
            Self::Map => Value::Object(Default::default()),
        }
    }
}

static DEFINITIONS: LazyLock<Vec<OptionDefinition>> = LazyLock::new(|| definitions_of(RunOptions::schema()));

fn definitions_of(schema: RefOr<Schema>) -> Vec<OptionDefinition> {
    let RefOr::T(Schema::Object(object)) = schema else { unreachable!("a struct's schema is an object") };
    let mut definitions = Vec::new();
    for (name, field) in object.properties {
        let (kind, description) = describe(&field);
        let description = description.unwrap_or_default().replace('\n', " ");
        definitions.push(OptionDefinition { key: kebab_case(&name), name, kind, description });
    }
    definitions
}

/// Returns the kind and the doc comment of a field.
fn describe(field: &RefOr<Schema>) -> (OptionKind, Option<&str>) {
    match field {
        RefOr::T(Schema::Object(object)) => {
            let kind = match &object.schema_type {
                SchemaType::Type(Type::Object) => OptionKind::Map,
                SchemaType::Array(types) if types.contains(&Type::Integer) => OptionKind::WholeNumber,
                SchemaType::Array(types) if types.contains(&Type::Boolean) => OptionKind::Boolean,
                _ => OptionKind::Text,
            };
            (kind, object.description.as_deref())
        }
        RefOr::T(Schema::Array(array)) => (OptionKind::List, array.description.as_deref()),
        // An `Option` of a named type is that type or null.
        RefOr::T(Schema::OneOf(choice)) => {
            (OptionKind::Text, choice.items.iter().find_map(|item| describe(item).1))
        }
        RefOr::Ref(named) => (OptionKind::Text, Some(named.description.as_str())),
        RefOr::T(_) => (OptionKind::Text, None),
    }
}

/// Converts a name from camel case.
pub(crate) fn kebab_case(name: &str) -> String {
    let mut key = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() {
            key.push('-');
        }
        key.push(letter.to_ascii_lowercase());
    }
    key
}

impl RunOptions {
    /// Returns every option, ordered by name.
    pub fn definitions() -> &'static [OptionDefinition] {
        &DEFINITIONS
    }

    /// Sets one option from its JSON, or a single value from its text. It does not check the option's limits, and its error
    /// does not name the option.
    pub fn set(&mut self, option: &OptionDefinition, value: Value) -> Result<(), String> {
        let value = match (option.kind, value.as_str()) {
            (OptionKind::WholeNumber, Some(text)) => {
                text.parse::<u32>().or(Err("expected a whole number"))?.into()
            }
            (OptionKind::Boolean, Some(text)) => {
                text.to_ascii_lowercase().parse::<bool>().or(Err("expected true or false"))?.into()
            }
            // A user may write the mode in any case, but a record may not.
            (_, Some(text)) if option.name == "mode" => text.parse::<Mode>()?.as_str().into(),
            _ => value,
        };
        let mut fields = self.stated();
        fields.insert(option.name.clone(), value);
        *self = Self::deserialize(&fields).map_err(|error| error.to_string())?;
        Ok(())
    }

    /// Merges two sets of options, and validates the result. `other` takes precedence option by option, and in a map key by
    /// key.
    pub fn overridden_by(self, other: Self) -> Result<Self, Rejection> {
        let mut fields = self.stated();
        if fields.is_empty() {
            return other.validated();
        }
        for (name, value) in other.stated() {
            match (fields.entry(name).or_insert(Value::Null), value) {
                (Value::Object(map), Value::Object(entries)) => map.extend(entries),
                (field, value) => *field = value,
            }
        }
        Self::deserialize(&fields).map_err(|error| Rejection::bad_request(error.to_string()))?.validated()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::record::Memory;

    #[test]
    fn a_definition_follows_from_the_name_the_type_and_the_comment_of_a_field() {
        #[derive(serde::Serialize, utoipa::ToSchema)]
        #[serde(rename_all = "camelCase")]
        struct LaterOptions {
            /// Disk space.
            disk_space: Option<Memory>,
            /// Devices.
            gpus: Option<u32>,
            /// May be
            /// evicted.
            is_spot: Option<bool>,
            /// Volumes.
            mounts: BTreeMap<String, String>,
            /// A queue.
            queue: Option<String>,
            /// Zones.
            zones: Vec<String>,
        }
        let definitions = definitions_of(LaterOptions::schema());
        let found = definitions.iter().map(|option| (&*option.key, option.kind, &*option.description));
        let expected = [
            ("disk-space", OptionKind::Text, "Disk space."),
            ("gpus", OptionKind::WholeNumber, "Devices."),
            ("is-spot", OptionKind::Boolean, "May be evicted."),
            ("mounts", OptionKind::Map, "Volumes."),
            ("queue", OptionKind::Text, "A queue."),
            ("zones", OptionKind::List, "Zones."),
        ];
        assert_eq!(Vec::from_iter(found), expected);
    }

    /// It fails for a field whose type is none of those that [`OptionKind`] lists.
    #[test]
    fn every_option_has_a_supported_type() {
        let defaults = RunOptions::default().fields();
        assert_eq!(defaults.len(), RunOptions::definitions().len());
        for option in RunOptions::definitions() {
            assert_eq!(defaults[&option.name], option.kind.unstated(), "{}", option.name);
            let (_, mut options) = crate::testing::option_example(option);
            options.set(option, option.kind.unstated()).unwrap();
            assert_eq!(options, RunOptions::default(), "{}", option.name);
        }
    }
}
