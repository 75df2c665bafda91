//! The schema keeps the names with which it was released. Rust code gets the names that the model uses instead.

use heck::ToShoutySnakeCase;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};

/// The released names of top-level and nested types, and their names in Rust.
const TYPES: &[(&str, &str)] = &[
    ("Content", "FileObject"),
    ("ContentFile", "FileReference"),
    ("ContentKind", "FileObjectKind"),
    ("ContentVersion", "FileObjectVersion"),
    ("CreateContentRequest", "CreateFileObjectRequest"),
    ("CreateContentResponse", "CreateFileObjectResponse"),
    ("ListContentsRequest", "ListFileObjectsRequest"),
    ("ListContentsResponse", "ListFileObjectsResponse"),
    ("Rehearsal", "DryRunResult"),
    ("RemoveContent", "RemoveFileObject"),
    ("RemoveContentRequest", "RemoveFileObjectRequest"),
    ("RemoveContentResponse", "RemoveFileObjectResponse"),
    ("UpdateContent", "UpdateFileObject"),
    ("UpdateContentRequest", "UpdateFileObjectRequest"),
    ("UpdateContentResponse", "UpdateFileObjectResponse"),
];

/// The same for fields and methods.
const MEMBERS: &[(&str, &str)] = &[
    ("adopted_contents", "adopted_file_objects"),
    ("content", "file_object"),
    ("contents", "file_objects"),
    ("create_content", "create_file_object"),
    ("list_contents", "list_file_objects"),
    ("overwritten_contents", "overwritten_file_objects"),
    ("rehearsal", "dry_run"),
    ("rehearse", "dry_run"),
    ("remove_content", "remove_file_object"),
    ("update_content", "update_file_object"),
];

/// Its messages are about files, whose `contents` are just that.
const UNCHANGED_FILE: &str = "rswarm/v1/tasks.proto";

/// Renames types and fields, whose names are not encoded. A method's name is part of its path, so
/// [`member_name`] renames only the generated function.
pub fn apply(descriptors: &mut FileDescriptorSet) {
    for file in descriptors.file.iter_mut().filter(|file| file.name() != UNCHANGED_FILE) {
        file.message_type.iter_mut().for_each(rename_message);
        file.enum_type.iter_mut().for_each(rename_enum);
        for method in file.service.iter_mut().flat_map(|service| &mut service.method) {
            method.input_type = Some(type_path(method.input_type()));
            method.output_type = Some(type_path(method.output_type()));
        }
    }
}

/// The Rust name of a field or a method, given in snake case.
pub fn member_name(released: &str) -> &str {
    look_up(MEMBERS, released)
}

fn rename_message(message: &mut DescriptorProto) {
    message.name = Some(type_path(message.name()));
    for field in &mut message.field {
        field.name = Some(member_name(field.name()).to_owned());
        field.type_name = field.type_name.as_deref().map(type_path);
    }
    message.nested_type.iter_mut().for_each(rename_message);
    message.enum_type.iter_mut().for_each(rename_enum);
}

/// prost derives a variant's name by removing that of the enum from the value's.
fn rename_enum(descriptor: &mut EnumDescriptorProto) {
    let name = type_path(descriptor.name());
    let old_prefix = descriptor.name().to_shouty_snake_case();
    for value in &mut descriptor.value {
        if let Some(variant) = value.name().strip_prefix(&old_prefix) {
            value.name = Some(format!("{}{variant}", name.to_shouty_snake_case()));
        }
    }
    descriptor.name = Some(name);
}

fn type_path(released: &str) -> String {
    let segments: Vec<&str> = released.split('.').map(|segment| look_up(TYPES, segment)).collect();
    segments.join(".")
}

fn look_up<'a>(table: &[(&str, &'a str)], released: &'a str) -> &'a str {
    let entry = table.iter().find(|(name, _)| *name == released);
    entry.map_or(released, |(_, renamed)| renamed)
}
