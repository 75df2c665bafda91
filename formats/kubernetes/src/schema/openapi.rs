//! OpenAPI documents. Clients learn from them that the server validates fields, and how lists are merged.

use super::table::{self, FieldSchema, Flag, Shape, Type, UNSTRUCTURED};
use crate::resource::{self, Resource};
use serde_json::{Map, Value, json};

/// An OpenAPI v2 document without definitions, in gnostic's protobuf form. A client that falls back to it skips its own
/// validation, and computes patches from its built-in types.
pub const OPENAPI_V2_PROTOBUF: &[u8] = b"\x0a\x032.0\x12\x0c\x0a\x06rswarm\x12\x02v1\x42\x00\x4a\x00";

const GVK: &str = "x-kubernetes-group-version-kind";

/// The OpenAPI v3 document of a group and version, if it has resources.
pub fn openapi_v3(api_version: &str) -> Option<Value> {
    let mut paths = Map::new();
    let mut schemas = Map::new();
    for resource in resource::ALL.iter().filter(|it| it.api_version == api_version) {
        let gvk = json!({"group": resource.group(), "version": api_version.rsplit('/').next(), "kind": resource.kind});
        let root = table::root_type(api_version, resource.kind);
        let mut schema = struct_schema(root, &mut schemas);
        schema[GVK] = json!([gvk]);
        schemas.insert(resource.kind.into(), schema);
        let prefix = if resource.group().is_empty() { "api" } else { "apis" };
        let scope = if resource.is_namespaced { "/namespaces/{namespace}" } else { "" };
        paths.insert(
            format!("/{prefix}/{api_version}{scope}/{}/{{name}}", resource.plural),
            operations(resource, root, &gvk),
        );
    }
    let info = json!({"title": "rswarm", "version": api_version});
    (!paths.is_empty()).then(
        || json!({"openapi": "3.0.0", "info": info, "paths": paths, "components": {"schemas": schemas}}),
    )
}

fn operations(resource: &Resource, root: &str, gvk: &Value) -> Value {
    let responses = json!({"200": {"description": "OK", "content": {"application/json": {"schema": reference(resource.kind)}}}});
    let parameters = ["dryRun", "fieldManager", "fieldValidation"]
        .map(|name| json!({"name": name, "in": "query", "schema": {"type": "string"}}));
    // Custom resources, recognized by their lack of protobuf field numbers, do not support strategic merge patches.
    let strategic = table::field_by_number(root, 1).map(|_| "strategic-merge-patch+json");
    let formats = ["apply-patch+yaml", "json-patch+json", "merge-patch+json"].into_iter().chain(strategic);
    let content: Map<_, _> =
        formats.map(|it| (format!("application/{it}"), json!({"schema": {"type": "object"}}))).collect();
    json!({
        "get": {GVK: gvk, "responses": responses},
        "patch": {GVK: gvk, "parameters": parameters, "requestBody": {"content": content}, "responses": responses},
    })
}

/// Returns the OpenAPI schema of a struct, and adds the structs that it references to `schemas`.
fn struct_schema(name: &str, schemas: &mut Map<String, Value>) -> Value {
    for child in table::fields(name).filter_map(FieldSchema::struct_name) {
        if !schemas.contains_key(child) {
            let schema = struct_schema(child, schemas);
            schemas.insert(child.into(), schema);
        }
    }
    let properties: Map<_, _> =
        table::fields(name).map(|it| (it.name.to_owned(), field_schema(it))).collect();
    let mut schema = json!({"type": "object", "properties": properties});
    let required = Vec::from_iter(table::fields(name).filter(|it| it.has(Flag::Required)).map(|it| it.name));
    if !required.is_empty() {
        schema["required"] = required.into();
    }
    if name == UNSTRUCTURED {
        schema["x-kubernetes-preserve-unknown-fields"] = true.into();
    }
    schema
}

fn field_schema(field: &FieldSchema) -> Value {
    let item = match field.item {
        Type::String => json!({"type": "string"}),
        Type::Bool => json!({"type": "boolean"}),
        Type::Int32 => json!({"type": "integer", "format": "int32"}),
        Type::Int64 => json!({"type": "integer", "format": "int64"}),
        Type::Bytes => json!({"type": "string", "format": "byte"}),
        Type::Time => json!({"type": "string", "format": "date-time"}),
        Type::Quantity | Type::IntOrString => json!({"oneOf": [{"type": "string"}, {"type": "number"}]}),
        Type::Any => json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true}),
        Type::Struct(name) => json!({"allOf": [reference(name)]}),
    };
    let mut schema = match field.shape {
        Shape::Single => item,
        Shape::List => json!({"type": "array", "items": item}),
        Shape::Map => json!({"type": "object", "additionalProperties": item}),
    };
    let strategies = [(Flag::Merged, "merge"), (Flag::RetainsKeys, "retainKeys")];
    let strategy = Vec::from_iter(strategies.iter().filter(|it| field.has(it.0)).map(|it| it.1)).join(",");
    for (key, value) in [("strategy", strategy.as_str()), ("merge-key", field.merge_key)] {
        if !value.is_empty() {
            schema[format!("x-kubernetes-patch-{key}")] = value.into();
        }
    }
    schema
}

fn reference(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}
