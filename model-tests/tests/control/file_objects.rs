//! Configs in scripts.

use rswarm_control::admission::{FileObjectSpec, Request, RequestResult};
use rswarm_control::model::{FileObjectKind, FileReference, OnChange, RedactedBytes};
use rswarm_model_tests::world::World;
use std::fmt::Write;

/// Creates a config with this text, or gives it a new version.
pub fn put(world: &mut World, name: &str, text: &str) -> Result<(), String> {
    let kind = FileObjectKind::Config;
    let added = world.submit(&Request::AddPayload(RedactedBytes(text.as_bytes().into())));
    let RequestResult::Payload(payload) = added.map_err(|rejected| rejected.to_string())? else {
        panic!("bytes that are added have an id")
    };
    let request = match world.state.file_object_by_name(kind, name) {
        None => Request::CreateFileObject(FileObjectSpec {
            kind,
            name: name.into(),
            payload,
            ..FileObjectSpec::default()
        }),
        Some(_) => Request::UpdateFileObject {
            kind,
            file_object: name.into(),
            version: None,
            labels: None,
            payload: Some(payload),
        },
    };
    world.submit(&request).map_err(|rejected| rejected.to_string())?;
    world.settle();
    Ok(())
}

pub fn file(name: &str, on_change: OnChange) -> FileReference {
    FileReference {
        name: name.into(),
        mode: FileReference::DEFAULT_MODE,
        on_change,
        ..FileReference::default()
    }
}

/// Prints the versions of the configs that each slot of a service has, and the number of its earlier tasks.
pub fn files(world: &World, service: &str, out: &mut String) {
    let service = world.state.service_by_name(service).expect("a service");
    let all: Vec<_> = world.state.tasks_of(service.id).collect();
    let mut tasks: Vec<_> = all.iter().filter(|task| task.is_live() && task.is_wanted()).collect();
    tasks.sort_by_key(|task| task.slot);
    for task in tasks {
        let configs = task.spec.containers[0].options.configs.iter();
        let configs: Vec<String> = configs.map(|file| format!("{} {}", file.name, file.version)).collect();
        let earlier = all.iter().filter(|other| other.slot == task.slot).count() - 1;
        let earlier = if earlier > 0 { format!(", task number {}", earlier + 1) } else { String::new() };
        say!(out, "  {}: {}{earlier}", task.name(), configs.join(", "));
    }
}
