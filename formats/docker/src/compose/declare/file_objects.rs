//! Secrets and configs: where their data comes from, and how services mount them as files.

use super::container;
use super::names::{check_secret_or_config_name, sanitize_for_display};
use super::objects::{find, labels};
use super::{Applied, Cursor, Draft, Key, Noted, Rejected, handled_elsewhere, parse_object};
use crate::draft::FileObjectDraft;
use crate::short;
use rswarm_control::model::{FileObjectKind, FileReference, Labels, RedactedBytes};
use std::rc::Rc;

pub(super) const KEYS: &[Key<Draft>] = &[
    (
        "configs",
        Applied(parse_configs),
        "`x-on-change: signal=HUP` or `none` keeps the task when the config changes",
    ),
    ("secrets", Applied(parse_secrets), "as `configs`"),
];

/// A secret or config that is being parsed.
#[derive(Default)]
pub(super) struct Source {
    labels: Labels,
    template: bool,
    /// The number of keys that specify a data source.
    source_count: usize,
    bytes: Option<Vec<u8>>,
}

pub(super) const FILE_OBJECT_KEYS: &[Key<Source>] = &[
    ("content", Applied(parse_inline_content), "the text itself"),
    ("driver", Rejected, "external secret stores are not supported; use `file` or `environment`"),
    ("driver_opts", Noted, "only applies to `driver`"),
    ("environment", Applied(parse_environment_source), "an environment variable on the deploying machine"),
    ("external", Applied(handled_elsewhere), "it already exists"),
    ("file", Applied(parse_file_source), "a file on the deploying machine"),
    ("labels", Applied(|from, into| into.labels.extend(from.labels())), ""),
    ("name", Applied(handled_elsewhere), "instead of `STACK_KEY`"),
    ("template_driver", Applied(parse_template_driver), "`golang`"),
];

fn parse_inline_content(from: &Cursor<'_>, into: &mut Source) {
    into.source_count += 1;
    into.bytes = from.text().map(|text| text.as_bytes().to_vec());
}

fn parse_environment_source(from: &Cursor<'_>, into: &mut Source) {
    into.source_count += 1;
    let Some(name) = from.text() else { return };
    into.bytes = from.scope.variable(name).map(|value| value.as_bytes().to_vec());
    if into.bytes.is_none() {
        from.reject(format!(
            "the variable `{}` is not set; set it where you deploy",
            sanitize_for_display(name)
        ));
    }
}

fn parse_file_source(from: &Cursor<'_>, into: &mut Source) {
    into.source_count += 1;
    into.bytes = from.text().and_then(|path| from.read_file(&from.path(path))).map(<[u8]>::to_vec);
}

fn parse_template_driver(from: &Cursor<'_>, into: &mut Source) {
    into.template = from.parse_one_of(&[("golang", ())]).is_some();
}

/// Reads a declared secret or config. Returns `None` if it was rejected, or if its file is not loaded yet.
pub(super) fn parse_file_object(
    from: &Cursor<'_>,
    kind: FileObjectKind,
    name: &str,
) -> Option<FileObjectDraft> {
    let mut source = Source { labels: labels(from), ..Source::default() };
    parse_object(from, &[FILE_OBJECT_KEYS], &mut source);
    if source.source_count != 1 {
        from.reject(format!(
            "a {kind} needs exactly one of `file`, `environment`, `content` or `external: true`"
        ));
    }
    let Source { labels, template, bytes, .. } = source;
    let draft =
        FileObjectDraft { kind, name: name.to_owned(), labels, template, bytes: redacted_bytes(&bytes?) };
    validate_draft(&draft).map_err(|reason| from.reject(reason)).ok()?;
    if kind == FileObjectKind::Secret && draft.bytes.0.is_empty() {
        from.warn("the secret is empty; fill it in, unless it is optional");
    }
    from.record_declared(format!("{kind} {name}"));
    Some(draft)
}

pub(super) fn redacted_bytes(bytes: &[u8]) -> RedactedBytes {
    RedactedBytes(bytes.into())
}

pub(super) fn validate_draft(draft: &FileObjectDraft) -> Result<(), String> {
    let kind = draft.kind;
    let size = draft.bytes.0.len();
    let max_bytes = draft.kind.max_bytes();
    check_secret_or_config_name(kind.word(), &draft.name)?;
    if size > max_bytes {
        return Err(format!(
            "the {kind} is {size} bytes, but the maximum is {max_bytes}; use a volume for larger files"
        ));
    }
    Ok(())
}

/// The keys of a secret or a config in a service.
pub(super) const FILE_KEYS: &[Key<FileReference>] = &[
    ("gid", Applied(|from, into| into.gid = from.number().unwrap_or_default()), ""),
    ("mode", Applied(parse_file_mode), "in octal, with or without quotes"),
    ("source", Applied(handled_elsewhere), ""),
    ("target", Applied(|from, into| into.target = container::parse_string(from)), ""),
    ("uid", Applied(|from, into| into.uid = from.number().unwrap_or_default()), ""),
];

fn parse_file_mode(from: &Cursor<'_>, into: &mut FileReference) {
    let Some(bits) = from.parse_with(short::parse_permission_bits) else { return };
    into.mode = bits;
    if from.text().is_some_and(|text| !text.starts_with('0')) {
        from.warn(format!("the file mode is interpreted as octal 0{:o}", into.mode));
    }
}

fn parse_secrets(from: &Cursor<'_>, into: &mut Draft) {
    for item in from.items() {
        if let Some(file) = parse_file_object_mount(&item, FileObjectKind::Secret, into) {
            into.container.options.secrets.push(file);
        }
    }
}

fn parse_configs(from: &Cursor<'_>, into: &mut Draft) {
    for item in from.items() {
        if let Some(file) = parse_file_object_mount(&item, FileObjectKind::Config, into) {
            into.container.options.configs.push(file);
        }
    }
}

fn parse_file_object_mount(
    from: &Cursor<'_>,
    kind: FileObjectKind,
    into: &mut Draft,
) -> Option<FileReference> {
    let mut file = FileReference { mode: FileReference::DEFAULT_MODE, ..FileReference::default() };
    let source = if from.is_map() {
        parse_object(from, &[FILE_KEYS], &mut file);
        file.as_env = from.get("x-env").is_some_and(|it| it.boolean());
        if let Some(on_change) = from.get("x-on-change") {
            file.on_change = on_change.parse_with(short::on_change).unwrap_or_default();
        }
        let Some(source) = from.get("source") else {
            from.reject(format!("`source` is missing; set it to the name of the {kind}"));
            return None;
        };
        source
    } else {
        from.clone()
    };
    let key = source.text()?;
    let objects = Rc::clone(&into.objects);
    let (file_objects, section) = match kind {
        FileObjectKind::Secret => (&objects.secrets, "secrets"),
        FileObjectKind::Config | FileObjectKind::Credential => (&objects.configs, "configs"),
    };
    let file_object = find(file_objects, section, &source, key)?;
    if file_object.is_external {
        into.external.insert((kind.word(), file_object.name.clone()));
    }
    // As in Docker, default to the Compose key. An empty target would default to the name in the cluster instead.
    if file.target.is_empty() {
        file.target = key.to_owned();
    }
    if file.target == file_object.name {
        file.target.clear();
    }
    file.name.clone_from(&file_object.name);
    Some(file)
}
