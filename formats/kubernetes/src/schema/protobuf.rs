//! Decodes `application/vnd.kubernetes.protobuf`, which client-go's typed clients send. The schema bounds the depth.

use super::table::{self, Shape, Type, UNSTRUCTURED};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value};

/// The maximum number of fields decoded per object. It bounds memory use, because two bytes of protobuf can expand to a
/// whole struct.
const FIELDS_MAX: usize = 200_000;

/// Converts a request body to JSON. Like an API server, it skips fields of later versions.
///
/// # Errors
/// If the body is malformed or too large, or its kind has no protobuf form.
pub fn decode_protobuf(body: &[u8]) -> Result<Value, String> {
    let mut decoder = Decoder { budget: FIELDS_MAX };
    decoder.decode_envelope(body).ok_or_else(|| match decoder.budget {
        0 => format!("the object has more than {FIELDS_MAX} fields"),
        _ => "the body is not the protobuf form of a supported kind; send JSON".into(),
    })
}

#[derive(Clone, Copy)]
enum WireValue<'a> {
    Absent,
    Varint(u64),
    Bytes(&'a [u8]),
}

impl<'a> WireValue<'a> {
    fn integer(self) -> Option<i64> {
        match self {
            Self::Absent => Some(0),
            Self::Varint(number) => Some(number as i64),
            Self::Bytes(_) => None,
        }
    }

    fn bytes(self) -> Option<&'a [u8]> {
        match self {
            Self::Absent => Some(&[]),
            Self::Varint(_) => None,
            Self::Bytes(bytes) => Some(bytes),
        }
    }

    fn text(self) -> Option<&'a str> {
        std::str::from_utf8(self.bytes()?).ok()
    }

    /// Decodes this value as a protobuf message and returns its fields numbered 1 to `N`.
    fn fields<const N: usize>(self) -> Option<[Self; N]> {
        let mut rest = self.bytes()?;
        let mut fields = [Self::Absent; N];
        while !rest.is_empty() {
            let (number, value) = read_field(&mut rest)?;
            if (1..=N as u64).contains(&number) {
                fields[number as usize - 1] = value;
            }
        }
        Some(fields)
    }
}

struct Decoder {
    budget: usize,
}

impl Decoder {
    fn decode_envelope(&mut self, body: &[u8]) -> Option<Value> {
        let [type_meta, raw] = WireValue::Bytes(body.strip_prefix(b"k8s\0")?).fields()?;
        let [api_version, kind] = type_meta.fields()?.map(WireValue::text);
        let root = table::root_type(api_version?, kind?);
        if root == UNSTRUCTURED || table::fields(root).all(|it| it.number == 0) {
            return None;
        }
        let mut object = self.decode_struct(root, raw.bytes()?)?;
        object.extend([("apiVersion".into(), api_version.into()), ("kind".into(), kind.into())]);
        Some(object.into())
    }

    fn decode_struct(&mut self, name: &str, mut rest: &[u8]) -> Option<Map<String, Value>> {
        let mut object = Map::new();
        while !rest.is_empty() {
            self.budget = self.budget.checked_sub(1)?;
            let (number, wire) = read_field(&mut rest)?;
            let Some(field) = table::field_by_number(name, number) else { continue };
            match field.shape {
                Shape::Single => match self.decode(field.item, wire)? {
                    Value::Object(inlined) if field.name.is_empty() => object.extend(inlined),
                    value => object.extend((!field.omits(&value)).then(|| (field.name.to_owned(), value))),
                },
                Shape::List => {
                    let list = object.entry(field.name).or_insert(Value::Array(Vec::new())).as_array_mut()?;
                    list.push(self.decode(field.item, wire)?);
                }
                Shape::Map => {
                    let [key, value] = wire.fields()?;
                    let map = object.entry(field.name).or_insert(Map::new().into()).as_object_mut()?;
                    map.insert(key.text()?.to_owned(), self.decode(field.item, value)?);
                }
            }
        }
        Some(object)
    }

    fn decode(&mut self, expected: Type, wire: WireValue<'_>) -> Option<Value> {
        Some(match expected {
            Type::String => wire.text()?.into(),
            Type::Bool => (wire.integer()? != 0).into(),
            Type::Int32 | Type::Int64 => wire.integer()?.into(),
            Type::Bytes => STANDARD.encode(wire.bytes()?).into(),
            Type::Quantity => wire.fields::<1>()?[0].text()?.into(),
            Type::IntOrString => {
                let [is_string, number, text] = wire.fields()?;
                if is_string.integer()? == 0 { number.integer()?.into() } else { text.text()?.into() }
            }
            Type::Time if wire.bytes()?.is_empty() => Value::Null,
            Type::Time => {
                jiff::Timestamp::from_second(wire.fields::<1>()?[0].integer()?).ok()?.to_string().into()
            }
            // Drop untyped values. They occur only in `managedFields` and read-only kinds, which are not stored as
            // submitted.
            Type::Any => Value::Null,
            Type::Struct(name) => self.decode_struct(name, wire.bytes()?)?.into(),
        })
    }
}

/// Reads one varint or length-delimited field. Kubernetes messages have no fixed-width or packed fields.
fn read_field<'a>(rest: &mut &'a [u8]) -> Option<(u64, WireValue<'a>)> {
    let tag = read_varint(rest)?;
    let value = read_varint(rest)?;
    let wire = match tag & 7 {
        0 => WireValue::Varint(value),
        2 => WireValue::Bytes(rest.split_off(..usize::try_from(value).ok()?)?),
        _ => return None,
    };
    Some((tag >> 3, wire))
}

fn read_varint(rest: &mut &[u8]) -> Option<u64> {
    let length = rest.iter().take(10).position(|byte| *byte < 0x80)? + 1;
    Some(
        rest.split_off(..length)?.iter().rev().fold(0, |number, byte| (number << 7) | u64::from(byte & 0x7f)),
    )
}
