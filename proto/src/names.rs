//! Translates object names between the unqualified form that a client uses within its namespace (`web`) and the stored
//! form (`shop/web`). It works on encoded messages, so one function serves all RPCs. `build/names.rs` lists the fields.
//!
//! Authorization does not depend on this: a name that is not translated refers to the namespace `default`.

use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};
use rswarm_control::model::{DEFAULT_NAMESPACE, local_name};

include!(concat!(env!("OUT_DIR"), "/names.rs"));

/// The size limit for a translated request, in bytes. It is larger than any server accepts.
pub const REQUEST_BYTES_MAX: usize = 16 << 20;

/// A gRPC method, and the fields of its messages that hold object names.
#[derive(Debug)]
pub struct Method {
    /// The method's HTTP path.
    pub path: &'static str,
    /// The request fields that hold object names.
    pub request: Layout,
    /// The response fields that hold object names.
    pub response: Layout,
}

/// The fields of a message that hold object names, by protobuf field number.
pub type Layout = &'static [(u32, Field)];

/// The kind of a protobuf field that holds names of namespaced objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
    /// An object's name or ID. In a response, it may be preceded by the object's kind, as in `service web`.
    Name,
    /// A name that the daemon generates if it is empty. An empty name is translated to `<namespace>/`.
    Generated,
    /// A name that may refer to another namespace. Responses therefore qualify names in the default namespace with
    /// `default/`.
    Shared,
    /// A nested message.
    Message(Layout),
}

/// Whether a message is a request or a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the client: names get the namespace's prefix, unless they have one.
    Request,
    /// To the client: names lose the namespace's prefix.
    Response,
}

/// Translates the names in a message. Returns `None` if it is malformed, or a request that becomes too large.
pub fn translate(
    mut message: &[u8],
    layout: Layout,
    namespace: &str,
    direction: Direction,
) -> Option<Vec<u8>> {
    let mut output = Vec::with_capacity(message.len());
    if direction == Direction::Request {
        // Protobuf omits empty strings, so write the namespace prefix first as a default. If the message does contain
        // the field, that later value wins.
        for (number, _) in layout.iter().filter(|(_, field)| *field == Field::Generated) {
            write_field(&mut output, *number, format!("{namespace}/").as_bytes());
        }
    }
    while !message.is_empty() {
        let start = message;
        let (number, wire_type, length) = field_header(&mut message)?;
        let value;
        (value, message) = message.split_at_checked(length)?;
        match layout.iter().find(|it| it.0 == number && wire_type == WireType::LengthDelimited) {
            None => output.extend_from_slice(&start[..start.len() - message.len()]),
            Some((_, Field::Message(inner))) => {
                write_field(&mut output, number, &translate(value, inner, namespace, direction)?)
            }
            Some((_, field)) => {
                let name = translate_name(str::from_utf8(value).ok()?, *field, namespace, direction);
                write_field(&mut output, number, name.as_bytes());
            }
        }
        if direction == Direction::Request && output.len() > REQUEST_BYTES_MAX {
            return None;
        }
    }
    Some(output)
}

/// Returns the first object name in an encoded message, which may be truncated.
pub fn first_name(mut message: &[u8], layout: Layout) -> Option<&str> {
    loop {
        let (number, wire_type, length) = field_header(&mut message)?;
        let value = message.get(..length);
        let name = match layout.iter().find(|it| it.0 == number && wire_type == WireType::LengthDelimited) {
            None => None,
            Some((_, Field::Message(inner))) => first_name(value.unwrap_or(message), inner),
            Some(_) => str::from_utf8(value?).ok().filter(|name| !name.is_empty()),
        };
        if name.is_some() {
            return name;
        }
        message = message.get(length..)?;
    }
}

/// Reads a field's header, and returns its number, its wire type and the length of its unread payload. A varint's value
/// is consumed too.
fn field_header(message: &mut &[u8]) -> Option<(u32, WireType, usize)> {
    let (number, wire_type) = decode_key(message).ok()?;
    let length = match wire_type {
        WireType::Varint => decode_varint(message).map(|_| 0).ok()?,
        WireType::ThirtyTwoBit => 4,
        WireType::SixtyFourBit => 8,
        WireType::LengthDelimited => decode_varint(message).ok()?.try_into().ok()?,
        WireType::StartGroup | WireType::EndGroup => return None,
    };
    Some((number, wire_type, length))
}

fn translate_name(name: &str, field: Field, namespace: &str, direction: Direction) -> String {
    let is_short = local_name(name) == name && (!name.is_empty() || field == Field::Generated);
    match direction {
        Direction::Request if is_short => format!("{namespace}/{name}"),
        Direction::Request => name.to_owned(),
        Direction::Response if is_short && field == Field::Shared => format!("{DEFAULT_NAMESPACE}/{name}"),
        Direction::Response => {
            let parts = name.split_inclusive(' ');
            parts
                .map(|part| part.strip_prefix(namespace).and_then(|it| it.strip_prefix('/')).unwrap_or(part))
                .collect()
        }
    }
}

fn write_field(output: &mut Vec<u8>, number: u32, value: &[u8]) {
    encode_key(number, WireType::LengthDelimited, output);
    encode_varint(value.len() as u64, output);
    output.extend_from_slice(value);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1 as pb;
    use prost::Message;

    fn in_shop<M: Message + Default>(message: &M, layout: Layout, direction: Direction) -> M {
        let bytes =
            translate(&message.encode_to_vec(), layout, "shop", direction).expect("it is well-formed");
        M::decode(&bytes[..]).expect("it still is")
    }

    fn create(name: &str, networks: [&str; 2]) -> pb::CreateServiceRequest {
        let labels = [("name".to_owned(), "shop/web".to_owned())].into();
        let spec = Some(pb::ServiceSpec { name: name.into(), labels, ..Default::default() });
        pb::CreateServiceRequest { spec, networks: networks.map(String::from).into(), ..Default::default() }
    }

    #[test]
    fn short_names_in_a_request_get_the_prefix() {
        for (name, stored) in [("web", "shop/web"), ("", "shop/"), ("shop/web", "shop/web")] {
            let sent =
                in_shop(&create(name, ["back", "default/edge"]), CREATESERVICEREQUEST, Direction::Request);
            assert_eq!(sent, create(stored, ["shop/back", "default/edge"]));
        }
    }

    #[test]
    fn a_response_has_prefixes_only_for_other_namespaces() {
        for (stored, shown) in [("shop/back", "back"), ("shops/back", "shops/back"), ("edge", "default/edge")]
        {
            let network = pb::Network { name: stored.into(), ..Default::default() };
            assert_eq!(in_shop(&network, NETWORK, Direction::Response).name, shown);
        }
    }

    #[test]
    fn a_damaged_message_is_rejected_or_grows_by_prefixes_only() {
        let bytes = create("web", ["back", "front"]).encode_to_vec();
        let sent = |bytes: &[u8]| translate(bytes, CREATESERVICEREQUEST, "shop", Direction::Request);
        assert_eq!(sent(&bytes[..bytes.len() - 1]), None);
        for (position, byte) in (0..bytes.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let mut damaged = bytes.clone();
            damaged[position] = byte;
            assert!(sent(&damaged).is_none_or(|it| it.len() < 3 * bytes.len()), "{damaged:?}");
        }
    }
}
