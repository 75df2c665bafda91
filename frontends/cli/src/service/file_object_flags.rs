//! `--secret`, `--config`, `--secret-add`, …: the secrets and configs that a container gets as files.

use super::removals::removal_warnings;
use rswarm_control::PayloadId;
use rswarm_control::model::{
    ContainerSpec, FileObjectKind, FileReference, OnChange, RuntimeOptions, local_name,
};
use rswarm_formats::short::parse_file_reference;
use std::fmt::Write as _;

/// The options of `create` and `run`.
#[derive(Debug, Default, clap::Args)]
pub struct FileObjectOptions {
    /// Mount a secret as a file in /run/secrets, or at target=PATH. A new version replaces the task, or only the file
    /// with on-change=none or on-change=signal=HUP. With type=env, target names a variable
    #[arg(long = "secret", value_name = "SECRET|source=SECRET,target=…", value_parser = parse_file_reference)]
    secrets: Vec<FileReference>,
    /// Mount a config as a file in /, or at target=PATH. Also accepts uid, gid, mode and on-change, like --secret
    #[arg(long = "config", value_name = "CONFIG|source=CONFIG,target=…", value_parser = parse_file_reference)]
    configs: Vec<FileReference>,
}

impl FileObjectOptions {
    pub fn apply(self, runtime_options: &mut RuntimeOptions) {
        runtime_options.secrets.extend(self.secrets);
        runtime_options.configs.extend(self.configs);
    }
}

/// The options of `update`.
#[derive(Debug, Default, clap::Args)]
pub struct FileObjectChanges {
    /// Mount the current version of a secret, replacing any secret at the same target
    #[arg(long, value_name = "SECRET|source=SECRET,target=…", value_parser = parse_file_reference)]
    secret_add: Vec<FileReference>,
    /// Remove a secret by name or full ID
    #[arg(long, value_name = "SECRET")]
    secret_rm: Vec<String>,
    /// Mount the current version of a config, replacing any config at the same target
    #[arg(long, value_name = "CONFIG|source=CONFIG,target=…", value_parser = parse_file_reference)]
    config_add: Vec<FileReference>,
    /// Remove a config by name or full ID
    #[arg(long, value_name = "CONFIG")]
    config_rm: Vec<String>,
}

impl FileObjectChanges {
    /// Warnings about attempts to remove a secret or config that the container does not have.
    pub fn removal_warnings(&self, runtime_options: &RuntimeOptions) -> Vec<String> {
        let is_in = |files: &[FileReference], name: &str| files.iter().any(|file| is_from_source(file, name));
        [
            removal_warnings("--secret-rm", &self.secret_rm, |name| is_in(&runtime_options.secrets, name)),
            removal_warnings("--config-rm", &self.config_rm, |name| is_in(&runtime_options.configs, name)),
        ]
        .concat()
    }

    /// Applies the options to a container. Secrets and configs that are not mentioned keep their current versions.
    pub fn apply(self, runtime_options: &mut RuntimeOptions) {
        update_files(FileObjectKind::Secret, &mut runtime_options.secrets, &self.secret_rm, self.secret_add);
        update_files(FileObjectKind::Config, &mut runtime_options.configs, &self.config_rm, self.config_add);
    }
}

fn update_files(
    kind: FileObjectKind,
    files: &mut Vec<FileReference>,
    removed: &[String],
    added: Vec<FileReference>,
) {
    files.retain(|file| !removed.iter().any(|name| is_from_source(file, name)));
    for mut new in added {
        // The default target is the name, even if the flag has the ID.
        if let Some(attached) = files.iter().find(|file| file.file_object.to_string() == new.name) {
            new.name.clone_from(&attached.name);
        }
        // Unpin the other mounts of this secret or config, so that a container never sees two versions of it.
        for file in files.iter_mut().filter(|file| is_from_source(file, &new.name)) {
            file.version = 0;
            file.payload = PayloadId::default();
        }
        match files.iter_mut().find(|file| file.path(kind) == new.path(kind)) {
            Some(file) => *file = new,
            None => files.push(new),
        }
    }
}

/// Whether a file comes from the secret or config with this name or ID.
fn is_from_source(file: &FileReference, name: &str) -> bool {
    local_name(&file.name) == name || file.name == name || file.file_object.to_string() == name
}

/// Writes a container's secrets and configs for `--pretty`, as Docker does.
pub fn write_pretty(out: &mut String, container: &ContainerSpec) -> std::fmt::Result {
    let runtime_options = &container.options;
    for (heading, kind, files) in [
        ("Configs", FileObjectKind::Config, &runtime_options.configs),
        ("Secrets", FileObjectKind::Secret, &runtime_options.secrets),
    ] {
        if !files.is_empty() {
            writeln!(out, "{heading}:")?;
        }
        for file in files {
            writeln!(out, " Target:\t{}\n  Source:\t{}", file.path(kind), file.name)?;
            writeln!(out, "  Version:\t{}", file.version)?;
            match &file.on_change {
                OnChange::Restart => {}
                OnChange::Signal(signal) => writeln!(out, "  On change:\tsignal {signal}")?,
                OnChange::Nothing => writeln!(out, "  On change:\tnone")?,
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parser::arguments;
    use expect_test::expect;
    use rswarm_control::FileObjectId;

    /// A file with the fields that the managers fill in.
    fn file(text: &str, id: u64, version: u64) -> FileReference {
        let file = parse_file_reference(text).expect(text);
        FileReference { file_object: FileObjectId(id), version, payload: PayloadId(id), ..file }
    }

    fn changed(runtime_options: &RuntimeOptions, argv: &[&str]) -> RuntimeOptions {
        let mut runtime_options = runtime_options.clone();
        let changes: FileObjectChanges = arguments(["update"].iter().chain(argv)).expect("it parses");
        changes.apply(&mut runtime_options);
        runtime_options
    }

    #[test]
    fn a_new_service_asks_for_the_current_versions() {
        let argv = ["create", "--secret", "key", "--secret", "source=key,target=old", "--config=conf"];
        let options: FileObjectOptions = arguments(argv).expect("it parses");
        let mut runtime_options = RuntimeOptions::default();
        options.apply(&mut runtime_options);
        let secrets: Vec<_> = runtime_options
            .secrets
            .iter()
            .map(|file| (file.path(FileObjectKind::Secret), file.version))
            .collect();
        assert_eq!(secrets, [("/run/secrets/key".to_owned(), 0), ("/run/secrets/old".to_owned(), 0)]);
        assert_eq!(runtime_options.configs[0].path(FileObjectKind::Config), "/conf");
    }

    #[test]
    fn a_service_keeps_the_versions_that_no_option_names() {
        let secrets = vec![file("key", 1, 3), file("source=key,target=old", 1, 3), file("other", 4, 1)];
        let configs = vec![file("source=conf,target=/etc/conf", 2, 5)];
        let before = RuntimeOptions { secrets, configs, ..RuntimeOptions::default() };
        assert_eq!(changed(&before, &[]), before);

        let after = changed(&before, &["--secret-add", "key", "--config-rm", "conf"]);
        let versions: Vec<_> = after.secrets.iter().map(|file| (file.name.as_str(), file.version)).collect();
        assert_eq!(versions, [("key", 0), ("key", 0), ("other", 1)], "0 asks for the current version");
        assert!(after.configs.is_empty());

        let moved = changed(&before, &["--secret-rm", "key", "--secret-add", "source=key,target=new"]);
        let targets: Vec<_> = moved.secrets.iter().map(|file| file.path(FileObjectKind::Secret)).collect();
        assert_eq!(targets, ["/run/secrets/other", "/run/secrets/new"]);
    }

    #[test]
    fn adding_an_attached_secret_by_its_id_replaces_its_mount() {
        let before = RuntimeOptions { secrets: vec![file("key", 1, 3)], ..RuntimeOptions::default() };
        let after = changed(&before, &["--secret-add", &FileObjectId(1).to_string()]);
        assert_eq!(after.secrets, [file("key", 0, 0)]);
    }

    #[test]
    fn pretty_output_shows_the_source_of_a_secret() {
        let mut container = ContainerSpec::new("i");
        container.options.secrets = vec![file("source=key,on-change=signal=HUP", 1, 3)];
        container.options.configs = vec![file("source=conf,target=/etc/conf", 2, 5)];
        let mut text = String::new();
        write_pretty(&mut text, &container).expect("a string takes everything");
        expect![[r"
            Configs:
             Target:	/etc/conf
              Source:	conf
              Version:	5
            Secrets:
             Target:	/run/secrets/key
              Source:	key
              Version:	3
              On change:	signal HUP
        "]]
        .assert_eq(&text);
    }
}
