//! Converts an encoded protobuf message to etcd's JSON as its bytes arrive.
//!
//! prost-reflect's serializer needs the whole decoded message, and a range response can be as large as the store. This
//! writer holds one field at a time. It relies on what the services' encoders guarantee: the elements of a repeated
//! field are adjacent, and no other field occurs twice. A test compares it with prost-reflect for every response type.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use prost::encoding::decode_varint;
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use tonic::Status;

/// Fields from this number on are Metastore's extensions. They are omitted, because a strict client would reject them.
const FIRST_EXTENSION: u32 = 1000;
// Protobuf's wire types.
const VARINT: u64 = 0;
const LENGTH_DELIMITED: u64 = 2;

/// Converts one message.
pub(super) struct JsonWriter {
    /// The message, and the nested messages that contain the next field.
    open: Vec<Object>,
    /// The number of bytes that are converted.
    offset: usize,
}

struct Object {
    kind: MessageDescriptor,
    /// The offset after its last byte.
    end: usize,
    /// The field that was written last.
    last: Option<FieldDescriptor>,
}

impl JsonWriter {
    /// Begins a message of `length` bytes.
    pub(super) fn begin(kind: MessageDescriptor, length: usize, out: &mut String) -> Self {
        out.push('{');
        Self { open: vec![Object { kind, end: length, last: None }], offset: 0 }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.open.is_empty()
    }

    /// Converts the complete fields at the start of `input`, and returns their size in bytes.
    pub(super) fn write(&mut self, input: &[u8], out: &mut String) -> Result<usize, Status> {
        let start = self.offset;
        while let Some(object) = self.open.last_mut() {
            if self.offset >= object.end {
                object.end_field(out);
                out.push('}');
                self.open.pop();
                continue;
            }
            let mut rest = &input[self.offset - start..];
            let Ok(key) = decode_varint(&mut rest) else { break };
            // The value of a varint field, or the length of any other.
            let Ok(number) = decode_varint(&mut rest) else { break };
            let length = match key & 7 {
                VARINT => 0,
                LENGTH_DELIMITED => number as usize,
                _ => return Err(unsupported(&object.kind)),
            };
            let field =
                object.kind.get_field((key >> 3) as u32).filter(|field| field.number() < FIRST_EXTENSION);
            let value_offset = start + input.len() - rest.len();
            if let Some(field) = &field
                && let Kind::Message(kind) = field.kind()
            {
                object.begin_field(field, out);
                out.push('{');
                self.open.push(Object { kind, end: value_offset + length, last: None });
                self.offset = value_offset;
                continue;
            }
            let Some(bytes) = rest.get(..length) else { break };
            if let Some(field) =
                field.filter(|field| number != 0 || field.is_list() || field.supports_presence())
            {
                object.begin_field(&field, out);
                write_scalar(&field, number, bytes, out).ok_or_else(|| unsupported(&object.kind))?;
            }
            self.offset = value_offset + length;
        }
        Ok(self.offset - start)
    }
}

impl Object {
    /// Writes what precedes a value of `field`.
    fn begin_field(&mut self, field: &FieldDescriptor, out: &mut String) {
        let is_next_element = self.last.as_ref().is_some_and(|last| last.number() == field.number());
        if !is_next_element {
            self.end_field(out);
        }
        if self.last.is_some() {
            out.push(',');
        }
        if !is_next_element {
            out.extend(["\"", field.name(), if field.is_list() { "\":[" } else { "\":" }]);
            self.last = Some(field.clone());
        }
    }

    fn end_field(&self, out: &mut String) {
        if self.last.as_ref().is_some_and(FieldDescriptor::is_list) {
            out.push(']');
        }
    }
}

/// Returns `None` for a type that no response of the API has.
fn write_scalar(field: &FieldDescriptor, number: u64, bytes: &[u8], out: &mut String) -> Option<()> {
    let written = match field.kind() {
        Kind::Bytes => {
            out.push('"');
            BASE64.encode_string(bytes, out);
            out.write_char('"')
        }
        Kind::String => write!(out, "{}", serde_json::Value::from(String::from_utf8_lossy(bytes))),
        _ if field.is_list() => return None,
        Kind::Int64 => write!(out, "\"{}\"", number as i64),
        Kind::Uint64 => write!(out, "\"{number}\""),
        Kind::Uint32 => write!(out, "{number}"),
        Kind::Bool => write!(out, "{}", number != 0),
        Kind::Enum(names) => match names.get_value(number as i32) {
            Some(value) => write!(out, "\"{}\"", value.name()),
            None => write!(out, "{}", number as i32),
        },
        _ => return None,
    };
    written.ok()
}

fn unsupported(kind: &MessageDescriptor) -> Status {
    Status::internal(format!("metastore: {} has a field that the JSON gateway cannot convert", kind.name()))
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use prost_reflect::{DescriptorPool, DynamicMessage, SerializeOptions, Value};

    use super::*;

    /// Sets every field down to `depth`. `variant` selects the values, and the member of each oneof.
    fn sample(kind: &MessageDescriptor, depth: usize, variant: usize) -> DynamicMessage {
        let mut message = DynamicMessage::new(kind.clone());
        for field in kind.fields().filter(|field| depth > 0 && field.number() < FIRST_EXTENSION) {
            let value = |variant: usize| match field.kind() {
                Kind::Message(kind) => Value::Message(sample(&kind, depth - 1, variant)),
                Kind::Bytes => Value::Bytes(vec![0xfb; variant % 4].into()),
                Kind::String => Value::String("\"é\n\\".repeat(variant % 2)),
                Kind::Int64 => Value::I64([0, -1, i64::MAX][variant % 3]),
                Kind::Uint64 => Value::U64([u64::MAX, 0][variant % 2]),
                Kind::Uint32 => Value::U32(u32::MAX),
                Kind::Bool => Value::Bool(variant % 2 == 1),
                Kind::Enum(_) => Value::EnumNumber([0, 1, -7][variant % 3]),
                other => panic!("add {other:?} to write_scalar and to this test"),
            };
            if field.is_list() {
                message
                    .set_field(&field, Value::List((0..variant % 3).map(|at| value(variant + at)).collect()));
            } else if field.containing_oneof().is_none() || field.number() as usize == variant % 4 + 1 {
                message.set_field(&field, value(variant));
            }
        }
        message
    }

    #[test]
    fn every_response_type_is_written_as_prost_reflect_writes_it() {
        let pool = DescriptorPool::decode(etcd_api::DESCRIPTORS).unwrap();
        let options = SerializeOptions::new().use_proto_field_name(true);
        for kind in pool.all_messages().filter(|kind| kind.name().ends_with("Response")) {
            for variant in 0..12 {
                let (message, mut expected) = (sample(&kind, 5, variant), Vec::new());
                message
                    .serialize_with_options(&mut serde_json::Serializer::new(&mut expected), &options)
                    .unwrap();
                let (bytes, mut out, mut converted) = (message.encode_to_vec(), String::new(), 0);
                let mut writer = JsonWriter::begin(kind.clone(), bytes.len(), &mut out);
                for received in 0..=bytes.len() {
                    converted += writer.write(&bytes[converted..received], &mut out).unwrap();
                }
                assert!(writer.is_complete(), "{}", kind.name());
                assert_eq!(out, String::from_utf8(expected).unwrap(), "{}", kind.name());
            }
        }
    }
}
