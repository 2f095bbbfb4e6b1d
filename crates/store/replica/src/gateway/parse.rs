//! Parses a JSON request into a message, by its descriptor and with the rules of etcd's parser.
//!
//! prost-reflect's parser differs from it: it rejects `"30.0"` and base64 with line breaks, rounds large numbers that
//! have a fraction or an exponent, and accepts a field twice.

use std::fmt;

use base64::Engine as _;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, Value};
use serde::de::{
    Deserialize as _, DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor,
};
use serde_json::value::RawValue;

const BASE64: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_allow_trailing_bits(true)
    .with_decode_padding_mode(DecodePaddingMode::Indifferent);

/// Parses one JSON object. Unknown fields and unknown names of enum values are ignored.
pub(super) fn message(json: &[u8], kind: &MessageDescriptor) -> serde_json::Result<DynamicMessage> {
    serde_json::Deserializer::from_slice(json).deserialize_map(Object(kind))
}

struct Object<'a>(&'a MessageDescriptor);

impl<'de> Visitor<'de> for Object<'_> {
    type Value = DynamicMessage;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<DynamicMessage, A::Error> {
        let (mut message, mut seen) = (DynamicMessage::new(self.0.clone()), Vec::new());
        while let Some(name) = map.next_key::<String>()? {
            let Some(field) =
                self.0.get_field_by_json_name(&name).or_else(|| self.0.get_field_by_name(&name))
            else {
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            if seen.contains(&field.number()) {
                return Err(Error::custom(format!("duplicate field {name:?}")));
            }
            seen.push(field.number());
            let Some(value) = map.next_value_seed(Field { kind: field.kind(), is_list: field.is_list() })?
            else {
                continue;
            };
            if let Some(oneof) = field.containing_oneof()
                && oneof.fields().any(|other| message.has_field(&other))
            {
                return Err(Error::custom(format!("more than one field of {} is set", oneof.name())));
            }
            message.try_set_field(&field, value).map_err(Error::custom)?;
        }
        Ok(message)
    }
}

/// The value of a field. `None` leaves the field unset.
struct Field {
    kind: Kind,
    is_list: bool,
}

impl<'de> DeserializeSeed<'de> for Field {
    type Value = Option<Value>;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<Self::Value, D::Error> {
        json.deserialize_option(self)
    }
}

impl<'de> Visitor<'de> for Field {
    type Value = Option<Value>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_none<E: Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_some<D: Deserializer<'de>>(self, json: D) -> Result<Self::Value, D::Error> {
        if self.is_list { json.deserialize_seq(self) } else { Single(&self.kind).deserialize(json) }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element_seed(Single(&self.kind))? {
            list.extend(item);
        }
        Ok(Some(Value::List(list)))
    }
}

/// A value that is not a list or null. `None` is an unknown name of an enum value.
struct Single<'a>(&'a Kind);

impl<'de> DeserializeSeed<'de> for Single<'_> {
    type Value = Option<Value>;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<Self::Value, D::Error> {
        Ok(Some(match self.0 {
            Kind::Message(kind) => Value::Message(json.deserialize_map(Object(kind))?),
            Kind::Bool => Value::Bool(bool::deserialize(json)?),
            Kind::String => Value::String(String::deserialize(json)?),
            Kind::Bytes => {
                // `base64` and MIME encoders break their lines.
                let mut text = String::deserialize(json)?.into_bytes();
                text.retain(|byte| !matches!(byte, b'\r' | b'\n'));
                let alphabet =
                    if text.contains(&b'-') || text.contains(&b'_') { &URL_SAFE } else { &STANDARD };
                let bytes = GeneralPurpose::new(alphabet, BASE64).decode(text);
                Value::Bytes(bytes.map_err(|error| Error::custom(format!("invalid base64: {error}")))?.into())
            }
            kind => return number(kind, <&RawValue>::deserialize(json)?.get()).map_err(Error::custom),
        }))
    }
}

/// Converts the JSON text of an integer or an enum value. etcd's requests have no floats.
fn number(kind: &Kind, json: &str) -> Result<Option<Value>, String> {
    let quoted = serde_json::from_str::<String>(json).ok();
    if let (Kind::Enum(values), Some(name)) = (kind, &quoted) {
        return Ok(values.get_value_by_name(name).map(|value| Value::EnumNumber(value.number())));
    }
    let value = integer(quoted.as_deref().unwrap_or(json)).and_then(|number| match kind {
        Kind::Enum(_) => number.try_into().ok().map(Value::EnumNumber),
        Kind::Int32 => number.try_into().ok().map(Value::I32),
        Kind::Int64 => number.try_into().ok().map(Value::I64),
        Kind::Uint32 => number.try_into().ok().map(Value::U32),
        Kind::Uint64 => number.try_into().ok().map(Value::U64),
        _ => None,
    });
    value.map(Some).ok_or_else(|| format!("expected an integer in the range of its field, not {json}"))
}

/// Parses a whole number exactly, even if it has a fraction or an exponent.
fn integer(text: &str) -> Option<i128> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
    if !whole.ends_with(|last: char| last.is_ascii_digit()) || fraction.is_empty() {
        return None;
    }
    let fraction = fraction.trim_end_matches('0');
    let digits: i128 = format!("{whole}{fraction}").parse().ok()?;
    let shift = exponent.parse::<i32>().ok()?.checked_sub(fraction.len().try_into().ok()?)?;
    match 10i128.checked_pow(shift.unsigned_abs()) {
        _ if digits == 0 => Some(0),
        Some(factor) if shift >= 0 => digits.checked_mul(factor),
        Some(factor) if digits % factor == 0 => Some(digits / factor),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_numbers_are_exact_in_every_notation() {
        for (text, number) in [
            ("30", 30),
            ("30.0", 30),
            ("-0", 0),
            ("3e1", 30),
            ("300E-1", 30),
            ("0e999", 0),
            ("9007199254740993.0", 9_007_199_254_740_993),
            ("-7.587869165478741e+18", -7_587_869_165_478_741_000),
        ] {
            assert_eq!(integer(text), Some(number), "{text}");
        }
        for text in ["", "-", "1.5", "1.", ".0", "1e", "1e-1", "1e99", " 1", "0x1", "1.-0", "null", "true"] {
            assert_eq!(integer(text), None, "{text:?}");
        }
    }
}
