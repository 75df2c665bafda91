//! The schema of Kubernetes objects, used for type checks, protobuf decoding and OpenAPI documents.

mod normalize;
mod openapi;
mod protobuf;
pub(crate) mod table;
#[cfg(test)]
mod tests;

pub use normalize::normalize;
pub use openapi::{OPENAPI_V2_PROTOBUF, openapi_v3};
pub use protobuf::decode_protobuf;

/// The struct type of a field, or of its list items. For a top-level field, `type_name` is the object's kind.
pub fn field_type(type_name: &str, field: &str) -> Option<&'static str> {
    table::field(type_name, field)?.struct_name()
}

/// Whether a type has a field, including those of inlined types.
pub fn has_field(type_name: &str, field: &str) -> bool {
    table::field(type_name, field).is_some()
}
