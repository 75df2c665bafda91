//! The properties of named volumes.

use super::{DEFAULT_NAMESPACE, Labels, QualifiedName};
use std::collections::BTreeMap;

/// The maximum length of the mount options, in bytes. The kernel accepts at most one page.
const OPTIONS_BYTES_MAX: usize = 4095;
/// `PATH_MAX` of Linux.
const DEVICE_BYTES_MAX: usize = 4095;

/// The longest name of a volume, in bytes.
const NAME_MAX: usize = 128;

/// Maximum number of volumes recorded for a node. If there are more, the first ones in name order are kept.
pub const VOLUMES_MAX: usize = 2000;

/// Whether a text is a valid volume name, by Docker's rule, with an optional namespace.
pub fn is_volume_name(name: &str) -> bool {
    let QualifiedName { namespace, local } = QualifiedName::parse(name);
    let name = if namespace == DEFAULT_NAMESPACE { name } else { local };
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.' | b'-');
    (2..=NAME_MAX).contains(&name.len())
        && name.bytes().all(is_allowed)
        && name.bytes().next().is_some_and(|b| b.is_ascii_alphanumeric())
}

declare! {
    /// The properties of a named volume, applied when it is created.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct VolumeSpec [level 5] {
        /// User-defined labels.
        pub labels: Labels,
        /// The mount options of Docker's `local` driver: `type`, `device` and `o`. Without any, the files are stored in
        /// a dedicated directory on the node.
        pub options: BTreeMap<String, String>,
    }
}

/// The file system to mount for a volume that is not stored in its own local directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileSystem<'a> {
    /// `nfs`, `cifs`, `ext4`, or another type that the node's kernel supports; `none` for a directory.
    pub kind: &'a str,
    /// `:/export`, `//server/share`, `/dev/sdb1`, or the path of a directory.
    pub device: &'a str,
    /// The options of `mount -o`, one by one.
    pub options: Vec<&'a str>,
}

impl VolumeSpec {
    /// The file system to mount for the volume; `None` if its files are in a directory of its own.
    ///
    /// # Errors
    /// A message for the user if the options cannot be mounted.
    pub fn file_system(&self) -> Result<Option<FileSystem<'_>>, String> {
        if self.options.is_empty() {
            return Ok(None);
        }
        if let Some(key) = self.options.keys().find(|key| !["type", "device", "o"].contains(&key.as_str())) {
            return Err(format!(
                "unknown volume option `{}`; valid options: type, device and o",
                key.escape_debug()
            ));
        }
        let option_value = |key| self.options.get(key).map_or("", String::as_str);
        let kind = option_value("type");
        let device = option_value("device");
        let options = option_value("o");
        if kind.is_empty() || device.is_empty() {
            return Err(
                "a volume with options needs both a type and a device, as in type=nfs and device=:/export"
                    .into(),
            );
        }
        if device.len() > DEVICE_BYTES_MAX || options.len() > OPTIONS_BYTES_MAX {
            return Err("the device and the options of a volume must not exceed 4095 bytes".into());
        }
        if [kind, device, options].iter().any(|text| text.contains('\0')) {
            return Err("the options of a volume must not contain NUL".into());
        }
        let options = options.split(',').filter(|option| !option.is_empty()).collect();
        let files = FileSystem { kind, device, options };
        if files.is_remote() && files.server().is_none() {
            return Err(format!(
                "a volume of type {kind} needs its server's address, as in o=addr=192.0.2.1"
            ));
        }
        if files.is_directory() && !device.starts_with('/') {
            return Err(format!(
                "`{}` is not the absolute path of a directory; mount a directory of the project as `./DIRECTORY:/TARGET`",
                device.escape_debug()
            ));
        }
        if kind == "none" && !files.is_directory() {
            return Err("a volume of type none must be a bind mount: add o=bind".into());
        }
        Ok(Some(files))
    }

    /// Whether replacement tasks can run on any node, because the files are the same on every node or are lost with
    /// the task anyway.
    pub fn is_node_independent(&self) -> bool {
        let files = self.file_system();
        let is_node_independent =
            |files: FileSystem<'_>| !files.is_directory() && (files.is_remote() || files.kind == "tmpfs");
        files.is_ok_and(|files| files.is_some_and(is_node_independent))
    }
}

impl FileSystem<'_> {
    /// Whether the files are on another machine.
    fn is_remote(&self) -> bool {
        matches!(self.kind, "nfs" | "nfs4" | "cifs" | "smb3")
    }

    /// Whether the volume is a bind mount of a directory on the node.
    pub fn is_directory(&self) -> bool {
        self.options.iter().any(|option| matches!(*option, "bind" | "rbind"))
    }

    /// The name or address of the file server, if there is one: the `addr` option, or else the host part of the
    /// device.
    pub fn server(&self) -> Option<&str> {
        if !self.is_remote() {
            return None;
        }
        let option_value = self.options.iter().find_map(|option| option.strip_prefix("addr="));
        let server_from_device = || match self.kind {
            "nfs" | "nfs4" => self.device.split_once(":/").map(|(server, _)| server),
            _ => self.device.strip_prefix("//")?.split('/').next(),
        };
        let server = option_value.or_else(server_from_device)?.trim_start_matches('[').trim_end_matches(']');
        Some(server).filter(|server| !server.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec_with_options(options: &[(&str, &str)]) -> VolumeSpec {
        let options = options.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        VolumeSpec { options: options.collect(), ..VolumeSpec::default() }
    }

    #[test]
    fn a_volumes_file_system_follows_dockers_options() {
        assert_eq!(spec_with_options(&[]).file_system(), Ok(None));
        let nfs = spec_with_options(&[
            ("type", "nfs"),
            ("device", ":/export"),
            ("o", "addr=192.0.2.1,nfsvers=4,ro"),
        ]);
        let options = vec!["addr=192.0.2.1", "nfsvers=4", "ro"];
        assert_eq!(nfs.file_system(), Ok(Some(FileSystem { kind: "nfs", device: ":/export", options })));
        let directory = spec_with_options(&[("type", "none"), ("device", "/srv"), ("o", "bind")]);
        let memory = spec_with_options(&[("type", "tmpfs"), ("device", "tmpfs")]);
        let disk = spec_with_options(&[("type", "ext4"), ("device", "/dev/sdb1")]);
        let anywhere =
            [&nfs, &directory, &memory, &disk, &spec_with_options(&[])].map(VolumeSpec::is_node_independent);
        assert_eq!(anywhere, [true, false, true, false, false]);
        for (kind, device, o, server) in [
            ("nfs", ":/export", "addr=192.0.2.1", Some("192.0.2.1")),
            ("nfs4", "files:/export", "ro", Some("files")),
            ("nfs", "[2001:db8::1]:/export", "", Some("2001:db8::1")),
            ("cifs", "//files/team", "username=web", Some("files")),
            ("ext4", "/dev/sdb1", "", None),
        ] {
            let spec = spec_with_options(&[("type", kind), ("device", device), ("o", o)]);
            let files = spec.file_system().expect("it can be mounted").expect("it is on another file system");
            assert_eq!(files.server(), server, "{kind} {device}");
        }
    }

    #[test]
    fn options_that_cannot_be_mounted_are_rejected_with_a_reason() {
        for (options, why) in [
            (&[("type", "nfs")][..], "needs both a type and a device"),
            (&[("o", "addr=1.2.3.4")], "needs both a type and a device"),
            (&[("size", "10g")], "unknown volume option `size`"),
            (&[("type", "nfs"), ("device", ":/x"), ("o", "ro")], "o=addr=192.0.2.1"),
            (&[("type", "cifs"), ("device", "team")], "a volume of type cifs needs its server's address"),
            (&[("type", "none"), ("device", "/srv")], "add o=bind"),
            (&[("type", "none"), ("device", "srv"), ("o", "bind")], "not the absolute path"),
            (&[("type", "nfs\0"), ("device", ":/x")], "contain NUL"),
        ] {
            let error = spec_with_options(options).file_system().expect_err(why);
            assert!(error.contains(why), "{options:?}: {error}");
        }
        let long = "x".repeat(5000);
        assert!(spec_with_options(&[("type", "ext4"), ("device", &long)]).file_system().is_err());
    }
}
