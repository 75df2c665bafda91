//! Translates volume mounts. ConfigMap, Secret and downward API volumes become directories of individually declared
//! files.

use super::file_objects::{FILES_MAX, keys};
use super::{PodTranslator, absolute_path};
use crate::json::Json;
use crate::object::Field;
use crate::quantity::units;
use rswarm_control::model::{
    ContainerSpec, FieldFile, FileReference, RuntimeOptions, ScratchMount, is_subpath,
};
use serde_json::Value;

const FIELD_FILE_BYTES_MAX: usize = 256 << 10;

impl PodTranslator<'_> {
    pub(super) fn set_mounts(&mut self, from: &Field<'_>, container: &mut ContainerSpec) {
        let mut mounts = from.at("volumeMounts").list();
        if mounts.len() > FILES_MAX {
            return self
                .diagnostics
                .error(&from.at("volumeMounts"), format!("use at most {FILES_MAX} mounts"));
        }
        // Process parent paths first, so that a nested mount hides the parent's files at its path.
        mounts.sort_by_cached_key(|mount| absolute_path(mount["mountPath"].text()));
        let volumes = self.spec.at("volumes").list();
        let claims = self.template.object.at("spec.volumeClaimTemplates").list();
        for mount in &mounts {
            let name = mount["name"].text();
            let target = absolute_path(mount["mountPath"].text());
            remove_files(&target, &mut container.options);
            if let Some(claim) = claims.iter().find(|it| it["metadata"]["name"] == name) {
                self.mount_claim_template(claim, mount, container);
            } else if let Some(volume) = volumes.iter().find(|it| it["name"] == name) {
                self.mount_volume(volume, mount, from, container);
            } else {
                self.diagnostics
                    .error(&mount.at("name"), format!("the pod has no volume {name}; add it to `volumes`"));
            }
            let literal = mount["subPath"].text().replace('$', "$$");
            let subpath = mount["subPathExpr"].as_str().map_or(literal, str::to_owned);
            if !subpath.is_empty() && container.has_mount_at(&target) {
                container.options.subpaths.insert(target, subpath);
            }
        }
    }

    fn mount_volume(
        &mut self,
        volume: &Field<'_>,
        mount: &Field<'_>,
        from: &Field<'_>,
        container: &mut ContainerSpec,
    ) {
        let source = volume.map().into_iter().find(|(key, _)| *key != "name");
        let (kind, source) = source.unwrap_or(("emptyDir", volume.at("emptyDir")));
        match kind {
            "emptyDir" | "ephemeral" => {
                if !matches!(source["medium"].text(), "" | "Memory") {
                    self.diagnostics.error(
                        &source.at("medium"),
                        "must be Memory or empty; mount huge pages with a hostPath",
                    );
                }
                container.options.scratch.push(ScratchMount {
                    name: volume["name"].text().into(),
                    target: absolute_path(mount["mountPath"].text()),
                    read_only: mount["readOnly"].is_true(),
                    in_memory: source["medium"] == "Memory",
                    size_bytes: units(&source["sizeLimit"]).unwrap_or(0),
                });
            }
            "configMap" | "secret" | "downwardAPI" | "projected" => {
                let parts =
                    if kind == "projected" { source.at("sources").list() } else { vec![volume.clone()] };
                let mut files = Projection {
                    target: absolute_path(mount["mountPath"].text()),
                    subpath: absolute_path(mount["subPath"].text()),
                    default_mode: source["defaultMode"].integer().unwrap_or(0o644),
                    count: 0,
                    is_file: false,
                };
                if parts.len() > FILES_MAX || !mount["subPathExpr"].is_null() {
                    return self.diagnostics.error(
                        mount,
                        format!("use subPath instead of subPathExpr, and at most {FILES_MAX} sources"),
                    );
                }
                parts.iter().try_for_each(|part| {
                    self.add_projected_files(part, &mut files, from, &mut container.options)
                });
                if files.count == 0 && files.subpath != "/" {
                    self.diagnostics.warn(
                        &mount.at("subPath"),
                        "the volume has no such file, so an empty directory is mounted",
                    );
                }
                container.options.content_directories.extend((!files.is_file).then_some(files.target));
            }
            "persistentVolumeClaim" => self.mount_claim(&source, mount, container),
            "hostPath" | "nfs" => self.mount_inline_storage(volume, mount, container),
            _ => self.diagnostics.error(&source, "rswarm does not support this kind of volume; use a claim"),
        }
    }

    /// Adds the files of one ConfigMap, Secret or downward API source. Returns `None` if the container exceeds its file
    /// limits.
    fn add_projected_files(
        &mut self,
        part: &Field<'_>,
        files: &mut Projection,
        from: &Field<'_>,
        options: &mut RuntimeOptions,
    ) -> Option<()> {
        let items = part.map().into_iter().flat_map(|(_, source)| source.at("items").list());
        for item in items.filter(|it| !is_subpath(it["path"].text())) {
            self.diagnostics.error(&item.at("path"), "must be a relative path without `..`");
        }
        for item in part.at("downwardAPI.items").list() {
            let Some((text, field)) = self.downward_value(&item, from) else { continue };
            let Some((target, mode)) = files.reserve_target(item["path"].text(), &item, options) else {
                continue;
            };
            options.field_files.push(FieldFile { target, text, field, mode });
            let bytes: usize = options.field_files.iter().map(|it| it.text.len()).sum();
            if options.field_files.len() > FILES_MAX || bytes > FIELD_FILE_BYTES_MAX {
                self.diagnostics
                    .error(&item, format!("use at most {FILES_MAX} downward API files, with 256 KiB in all"));
                return None;
            }
        }
        let Some((source, reference)) = self.find_config_map_or_secret(part, ["configMap", "secret"]) else {
            return Some(());
        };
        let selected: Vec<_> = match reference["items"].items() {
            [] => keys(source).map(|key| (key, key, &Value::Null)).collect(),
            items => items.iter().map(|it| (it["key"].text(), it["path"].text(), it)).collect(),
        };
        for (key, path, item) in selected {
            if self.has_key(source, key, &reference)
                && let Some((target, mode)) = files.reserve_target(path, item, options)
            {
                self.add_file_object(
                    source,
                    key,
                    FileReference { target, mode, ..FileReference::default() },
                    options,
                )?;
            }
        }
        Some(())
    }
}

/// A mount of a ConfigMap, Secret, downward API or projected volume.
struct Projection {
    target: String,
    /// The mounted part of the volume, as an absolute path.
    subpath: String,
    default_mode: u32,
    count: usize,
    /// Whether `subpath` names a single file rather than a directory.
    is_file: bool,
}

impl Projection {
    /// Returns the container path and mode for a file of the volume, and removes earlier files at that path. Returns
    /// `None` if the file is outside `subpath`.
    fn reserve_target(
        &mut self,
        path: &str,
        item: &Value,
        options: &mut RuntimeOptions,
    ) -> Option<(String, u32)> {
        let path = absolute_path(path);
        let rest = strip_parent(&path, &self.subpath)?;
        let target = format!("{}{rest}", self.target);
        self.count += 1;
        self.is_file |= rest.is_empty();
        remove_files(&target, options);
        Some((target, item["mode"].integer().unwrap_or(self.default_mode) & 0o777))
    }
}

/// Strips the directory `parent` from `path`. Returns `None` unless `path` is `parent` or inside it.
fn strip_parent<'a>(path: &'a str, parent: &str) -> Option<&'a str> {
    path.strip_prefix(parent.trim_end_matches('/')).filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn remove_files(path: &str, options: &mut RuntimeOptions) {
    for files in [&mut options.secrets, &mut options.configs] {
        files.retain(|it| it.as_env || strip_parent(&it.target, path).is_none());
    }
    options.field_files.retain(|it| strip_parent(&it.target, path).is_none());
}
