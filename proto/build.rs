//! Generates Rust from the `.proto` files without `protoc`. Also lists all message fields, so that a test can check
//! that no field ever changes.

#[path = "build/names.rs"]
mod names;
#[path = "build/renames.rs"]
mod renames;
#[path = "build/services.rs"]
mod services;

use std::fmt::Write;

const FILES: &[&str] = &[
    "rswarm/v1/accounts.proto",
    "rswarm/v1/alerts.proto",
    "rswarm/v1/api.proto",
    "rswarm/v1/audit.proto",
    "rswarm/v1/autolock.proto",
    "rswarm/v1/backup_agent.proto",
    "rswarm/v1/backup_store.proto",
    "rswarm/v1/backups.proto",
    "rswarm/v1/builds.proto",
    "rswarm/v1/cluster.proto",
    "rswarm/v1/containers.proto",
    "rswarm/v1/canary.proto",
    "rswarm/v1/strategy.proto",
    "rswarm/v1/cron.proto",
    "rswarm/v1/identity.proto",
    "rswarm/v1/insight.proto",
    "rswarm/v1/load.proto",
    "rswarm/v1/namespaces.proto",
    "rswarm/v1/autoscale.proto",
    "rswarm/v1/kubernetes.proto",
    "rswarm/v1/network_shares.proto",
    "rswarm/v1/schedules.proto",
    "rswarm/v1/sync.proto",
    "rswarm/v1/sync_store.proto",
    "rswarm/v1/tasks.proto",
    "rswarm/v1/types.proto",
    "rswarm/v1/uploads.proto",
    "rswarm/v1/volumes.proto",
    "rswarm/v1/webhooks.proto",
    "rswarm/v1/store.proto",
    "peers/etcd.proto",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    for file in FILES {
        println!("cargo::rerun-if-changed={file}");
    }
    let mut descriptors = protox::compile(FILES, ["."])?;
    let mut fields = String::new();
    for file in descriptors
        .file
        .iter()
        .filter(|file| file.package() == "rswarm.v1" || file.package() == "rswarm.v1.store")
    {
        let package = file.package();
        file.message_type.iter().try_for_each(|message| list_fields(&mut fields, package, message))?;
        file.enum_type
            .iter()
            .try_for_each(|descriptor| list_enum_values(&mut fields, package, descriptor))?;
    }
    let to = std::path::Path::new(&std::env::var("OUT_DIR")?).join("fields.txt");
    std::fs::write(to.with_file_name("names.rs"), names::generate(&descriptors)?)?;
    std::fs::write(
        to.with_file_name("response_streams.rs"),
        format!("&{:?}", response_streams(&descriptors)),
    )?;
    std::fs::write(to, fields)?;
    renames::apply(&mut descriptors);
    // With ordered maps, equal values have equal encodings. `Bytes` avoids copies on the way to the Raft log.
    prost_build::Config::new()
        .service_generator(Box::new(services::Generator::default()))
        .btree_map(["."])
        .bytes(["."])
        // These messages can contain secrets, so they get no derived `Debug`.
        .skip_debug([
            "rswarm.v1.Payload",
            "rswarm.v1.PayloadChunk",
            "rswarm.v1.AddPayloadRequest",
            "rswarm.v1.KubernetesObject",
            "rswarm.v1.SyncSecrets",
            "rswarm.v1.ReceiverSpec",
            "rswarm.v1.AddReceiverRequest",
            "rswarm.v1.BackupSource",
            "rswarm.v1.BackupDestination",
            "rswarm.v1.WebhookCall",
            "rswarm.v1.IssuedToken",
            "rswarm.v1.LogInRequest",
            "rswarm.v1.LogInBrowserRequest",
            "rswarm.v1.WebUiChunk",
            "rswarm.v1.UpdateAccessSettingsRequest",
        ])
        .compile_fds(descriptors)?;
    Ok(())
}

type Message = prost_types::DescriptorProto;
type EnumDescriptor = prost_types::EnumDescriptorProto;

/// The paths of the methods that respond with a stream.
fn response_streams(descriptors: &prost_types::FileDescriptorSet) -> Vec<String> {
    let mut paths = Vec::new();
    for file in &descriptors.file {
        for service in &file.service {
            let streams = service.method.iter().filter(|method| method.server_streaming());
            paths.extend(
                streams.map(|method| format!("/{}.{}/{}", file.package(), service.name(), method.name())),
            );
        }
    }
    paths
}

/// Writes a line for each field: its name, its number, and everything that its encoding depends on.
fn list_fields(to: &mut String, parent: &str, message: &Message) -> std::fmt::Result {
    let name = format!("{parent}.{}", message.name());
    for field in &message.field {
        let alternative = field.oneof_index.filter(|_| !field.proto3_optional());
        let alternative = alternative.map(|at| message.oneof_decl[at as usize].name());
        let alternative = alternative.map(|oneof| format!(", one of {oneof}")).unwrap_or_default();
        let kind = field.r#type().as_str_name().trim_start_matches("TYPE_").to_lowercase();
        let label = field.label().as_str_name().trim_start_matches("LABEL_").to_lowercase();
        writeln!(
            to,
            "{name}.{} = {}: {label} {kind}{}{alternative}",
            field.name(),
            field.number(),
            field.type_name(),
        )?;
    }
    message.nested_type.iter().try_for_each(|nested| list_fields(to, &name, nested))?;
    message.enum_type.iter().try_for_each(|descriptor| list_enum_values(to, &name, descriptor))
}

fn list_enum_values(to: &mut String, parent: &str, descriptor: &EnumDescriptor) -> std::fmt::Result {
    let name = format!("{parent}.{}", descriptor.name());
    descriptor.value.iter().try_for_each(|value| writeln!(to, "{name}.{} = {}", value.name(), value.number()))
}
