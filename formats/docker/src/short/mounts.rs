//! Mounts in containers.

use super::{parse_bytes, parse_permission_bits, split_fields};
use rswarm_control::model::{Mount, Propagation, VolumeScope, VolumeSpec, local_name};
use rswarm_control::util::spelling::sanitize_for_display;

const KEYS: &str = "type, source, target, readonly, scope, bind-propagation, tmpfs-size, tmpfs-mode, tmpfs-exec, \
                    volume-driver, volume-label, volume-nocopy and volume-opt";

/// A mount as a line of CSV: `type=volume,source=db,target=/data`,
/// `type=bind,source=/srv,target=/data,readonly` or `type=tmpfs,target=/tmp,tmpfs-size=64m,tmpfs-mode=1777`.
pub fn mount(text: &str) -> Result<Mount, String> {
    let mut kind = None;
    let mut source = None;
    let mut target = None;
    let mut read_only = false;
    let mut no_copy = false;
    let mut size_bytes = None;
    let mut mode = None;
    let mut spec = VolumeSpec::default();
    let mut propagation = None;
    let mut exec = false;
    let parts = split_fields(text)?;
    let mut scope = VolumeScope::Auto;
    for part in &parts {
        let (key, value) =
            part.split_once('=').map_or((part.as_str(), None), |(key, value)| (key, Some(value)));
        match (key, value) {
            ("type", Some(value)) => kind = Some(value),
            ("source" | "src", Some(value)) => source = Some(value.to_owned()),
            ("target" | "dst" | "destination", Some(value)) => target = Some(value.to_owned()),
            ("readonly" | "ro", None | Some("true" | "1")) => read_only = true,
            ("readonly" | "ro", Some("false" | "0")) => read_only = false,
            ("volume-nocopy", None | Some("true" | "1")) => no_copy = true,
            ("volume-nocopy", Some("false" | "0")) => no_copy = false,
            ("scope", Some(value)) => scope = self::parse_scope(value)?,
            ("volume-driver", Some("local")) => {}
            ("volume-driver", Some(other)) => {
                return Err(format!("volume driver `{other}` is not supported; use local"));
            }
            ("volume-opt", Some(option)) => {
                let (key, value) = super::parse_label(option)?;
                spec.options.insert(key, value);
            }
            ("volume-label", Some(label)) => {
                let (key, value) = super::parse_label(label)?;
                spec.labels.insert(key, value);
            }
            ("bind-propagation", Some(value)) => {
                let mode = Propagation::from_name(value);
                propagation = Some(mode.ok_or("bind-propagation= must be rprivate, rslave or rshared")?);
            }
            // `consistency` only applies to non-Linux hosts, and `bind-recursive=enabled` is always in effect.
            ("consistency", Some(_)) | ("bind-recursive", Some("enabled")) => {}
            ("tmpfs-size", Some(value)) => size_bytes = Some(parse_bytes(value)?),
            ("tmpfs-mode", Some(value)) => mode = Some(parse_permission_bits(value)?),
            ("tmpfs-exec", None | Some("true" | "1")) => exec = true,
            ("tmpfs-exec", Some("false" | "0")) => exec = false,
            _ => return Err(format!("unknown mount option `{part}`; expected one of {KEYS}")),
        }
    }
    if let Some(kind) = kind.filter(|kind| !["bind", "tmpfs", "volume"].contains(kind)) {
        return Err(format!("mount type={kind} is not supported; expected volume, bind or tmpfs"));
    }
    let target = target.ok_or("target= is missing; set it to the path in the container")?;
    require_absolute(&target)?;
    if (no_copy || spec != VolumeSpec::default()) && !matches!(kind, Some("volume") | None) {
        return Err("options that begin with volume- are for type=volume".into());
    }
    if propagation.is_some() && kind != Some("bind") {
        return Err("bind-propagation= is for type=bind".into());
    }
    if (size_bytes.is_some() || mode.is_some() || exec) && kind != Some("tmpfs") {
        return Err("options that begin with tmpfs- are for type=tmpfs".into());
    }
    let mount = match kind {
        // As in Docker, a mount without a type is a volume.
        Some("volume") | None => {
            // As in Docker, an omitted source means an anonymous volume, which belongs to one task.
            let source = source.unwrap_or_default();
            if local_name(&source).contains('/') {
                return Err(format!("`{source}` is not a valid volume name; a path needs type=bind"));
            }
            spec.file_system()?;
            Mount::Volume { source, target, read_only, no_copy, spec, scope, upload: None }
        }
        Some("bind") => {
            let source = source.ok_or("source= is missing; set it to the path on the node")?;
            require_absolute(&source)?;
            Mount::Bind { source, target, read_only, propagation: propagation.unwrap_or_default(), scope }
        }
        Some("tmpfs") if source.is_some() || read_only || scope != VolumeScope::Auto => {
            return Err("a tmpfs mount cannot have a source or be read-only".into());
        }
        Some(_) => Mount::Tmpfs { target, size_bytes, mode, exec, gid: 0, uid: 0 },
    };
    Ok(mount)
}

/// Parses the scope of a volume or a host path: `node` or `shared`.
pub(crate) fn parse_scope(text: &str) -> Result<VolumeScope, String> {
    let declared =
        VolumeScope::of(text).filter(|scope| matches!(scope, VolumeScope::Node | VolumeScope::Shared));
    declared
        .ok_or_else(|| format!("`{}` is not a scope; expected node or shared", sanitize_for_display(text)))
}

fn require_absolute(path: &str) -> Result<(), String> {
    if path.starts_with('/') {
        Ok(())
    } else {
        Err(format!("`{}` is not an absolute path", sanitize_for_display(path)))
    }
}

/// A mount in the short form of `docker run` and of Compose files, whose paths may be relative.
#[derive(Debug, Default)]
pub(crate) struct ShortMount {
    /// A volume name or a path. Empty for an anonymous volume.
    pub source: String,
    pub target: String,
    pub read_only: bool,
    pub no_copy: bool,
    pub propagation: Propagation,
}

impl ShortMount {
    /// Parses `[SOURCE:]TARGET[:OPTION,…]`.
    pub fn read(text: &str) -> Result<Self, String> {
        let parts: Vec<&str> = text.split(':').collect();
        let (source, target, options) = match parts[..] {
            [target] => ("", target, ""),
            [source, target] => (source, target, ""),
            [drive, path, target, ..]
                if drive.len() == 1 && path.starts_with(['\\', '/']) && target.starts_with('/') =>
            {
                return Err(
                    "the source is a Windows path; use a relative path, a path on the node or a volume"
                        .into(),
                );
            }
            [source, target, options] => (source, target, options),
            _ => return Err(format!("`{}` is not SOURCE:TARGET[:ro]", sanitize_for_display(text))),
        };
        let mut mount = Self { source: source.to_owned(), target: target.to_owned(), ..Self::default() };
        for option in options.split(',') {
            match option {
                "ro" => mount.read_only = true,
                "nocopy" => mount.no_copy = true,
                // Ignore `rw`, which is the default, and the options for SELinux and non-Linux hosts.
                "" | "rw" | "z" | "Z" | "cached" | "delegated" | "consistent" => {}
                other => {
                    let mode = Propagation::from_name(other);
                    let invalid = || {
                        format!(
                            "unknown mount option `{}`; expected ro, nocopy or rslave",
                            sanitize_for_display(other)
                        )
                    };
                    mount.propagation = mode.ok_or_else(invalid)?;
                }
            }
        }
        Ok(mount)
    }

    /// Whether the source is a path, and not the name of a volume.
    pub fn is_bind(&self) -> bool {
        self.source.starts_with(['.', '~']) || self.source.contains('/')
    }
}

/// The value of `docker run --volume`: `data:/data`, `/srv/page:/page:ro`, `/cache`.
pub fn parse_volume(text: &str) -> Result<Mount, String> {
    let short = ShortMount::read(text)?;
    let is_bind = short.is_bind();
    let ShortMount { source, target, read_only, no_copy, propagation } = short;
    require_absolute(&target)?;
    if !is_bind {
        return Ok(Mount::Volume {
            source,
            target,
            read_only,
            no_copy,
            spec: VolumeSpec::default(),
            scope: Default::default(),
            upload: None,
        });
    }
    require_absolute(&source).map_err(|reason| format!("{reason} of the node that runs the container"))?;
    Ok(Mount::Bind { source, target, read_only, propagation, scope: Default::default() })
}

/// The value of `docker run --tmpfs`: `/run`, `/run:size=64m,mode=1777,exec`.
pub fn parse_tmpfs(text: &str) -> Result<Mount, String> {
    let (target, options) = text.split_once(':').unwrap_or((text, ""));
    require_absolute(target)?;
    let mut size_bytes = None;
    let mut mode = None;
    let mut exec = false;
    let mut uid = 0;
    let mut gid = 0;
    let id = |text: &str| {
        text.parse()
            .map_err(|_| format!("`{}` is not a numeric user or group ID", sanitize_for_display(text)))
    };
    for option in options.split(',') {
        match option.split_once('=').unwrap_or((option, "")) {
            ("size", size) => size_bytes = Some(parse_bytes(size)?),
            ("mode", bits) => mode = Some(parse_permission_bits(bits)?),
            ("uid", number) => uid = id(number)?,
            ("gid", number) => gid = id(number)?,
            ("exec", "") => exec = true,
            ("noexec", "") => exec = false,
            ("" | "rw" | "suid" | "nosuid" | "dev" | "nodev" | "noatime", "") => {}
            _ => {
                return Err(format!(
                    "unknown tmpfs option `{}`; expected size=, mode=, uid=, gid= or exec",
                    sanitize_for_display(option)
                ));
            }
        }
    }
    Ok(Mount::Tmpfs { target: target.to_owned(), size_bytes, mode, exec, uid, gid })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_are_read() {
        let spreading = |read_only, propagation| Mount::Bind {
            source: "/srv".into(),
            target: "/data".into(),
            read_only,
            propagation,
            scope: Default::default(),
        };
        let bind = |read_only| spreading(read_only, Propagation::Private);
        let volume = |read_only, no_copy| Mount::Volume {
            source: "db".into(),
            target: "/data".into(),
            read_only,
            no_copy,
            spec: VolumeSpec::default(),
            scope: Default::default(),
            upload: None,
        };
        let tmpfs = |size_bytes, mode, exec| Mount::Tmpfs {
            target: "/tmp".into(),
            size_bytes,
            mode,
            exec,
            gid: 0,
            uid: 0,
        };
        for (text, is) in [
            ("type=bind,source=/srv,target=/data", bind(false)),
            ("type=bind,src=/srv,dst=/data,readonly", bind(true)),
            ("type=bind,src=/srv,destination=/data,ro=true", bind(true)),
            ("type=bind,src=/srv,dst=/data,consistency=cached,bind-recursive=enabled", bind(false)),
            ("type=bind,src=/srv,dst=/data,ro,bind-propagation=rslave", spreading(true, Propagation::Slave)),
            ("type=bind,src=/srv,dst=/data,bind-propagation=shared", spreading(false, Propagation::Shared)),
            ("type=volume,source=db,target=/data", volume(false, false)),
            ("src=db,dst=/data,ro,volume-nocopy", volume(true, true)),
            ("type=volume,target=/data", Mount::anonymous("/data")),
            ("dst=/data", Mount::anonymous("/data")),
            ("type=tmpfs,target=/tmp", tmpfs(None, None, false)),
            (
                "type=tmpfs,target=/tmp,tmpfs-size=64m,tmpfs-mode=1770,tmpfs-exec",
                tmpfs(Some(64 << 20), Some(0o1770), true),
            ),
        ] {
            assert_eq!(mount(text), Ok(is), "{text}");
        }
        let pairs = |pairs: &[(&str, &str)]| {
            pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
        };
        let shared = Mount::Volume {
            source: "www".into(),
            target: "/srv".into(),
            read_only: false,
            no_copy: false,
            spec: VolumeSpec {
                labels: pairs(&[("tier", "front")]),
                options: pairs(&[("type", "nfs"), ("device", ":/www"), ("o", "addr=192.0.2.1,ro")]),
            },
            scope: Default::default(),
            upload: None,
        };
        let text = "src=www,dst=/srv,volume-driver=local,volume-label=tier=front,volume-opt=type=nfs,\
                    volume-opt=device=:/www,\"volume-opt=o=addr=192.0.2.1,ro\"";
        assert_eq!(mount(text), Ok(shared));
        for (text, why) in [
            ("src=db,dst=/data,volume-driver=rexray", "use local"),
            ("src=db,dst=/data,volume-opt=type=nfs", "needs both a type and a device"),
            ("type=bind,src=/srv,dst=/data,volume-label=a=b", "are for type=volume"),
            ("src=db,\"dst=/data", "unterminated quote"),
            ("source=/srv,target=/data", "a path needs type=bind"),
            ("type=npipe,source=v,target=v", "expected volume, bind or tmpfs"),
            ("type=bind,src=/srv,dst=/data,bind-recursive=disabled", "one of type, source, target"),
            ("type=bind,src=/srv,dst=/data,volume-nocopy", "are for type=volume"),
            ("type=bind,target=/data", "source= is missing"),
            ("type=bind,source=/srv", "target= is missing"),
            ("type=bind,source=srv,target=/data", "not an absolute path"),
            ("type=tmpfs,target=/t,tmpfs-mode=9", "not a file mode"),
            ("type=tmpfs,target=/t,source=/s", "cannot have a source"),
            ("type=bind,source=/s,target=/t,tmpfs-size=1m", "are for type=tmpfs"),
            ("type=tmpfs,target=/t,what", "unknown mount option"),
            ("type=bind,src=/s,dst=/t,bind-propagation=all", "must be rprivate, rslave or rshared"),
            ("src=db,dst=/t,bind-propagation=rslave", "is for type=bind"),
        ] {
            let error = mount(text).expect_err(text);
            assert!(error.contains(why), "{text}: {error}");
        }
    }

    #[test]
    fn mounts_have_a_short_form() {
        for (short, long) in [
            ("data:/data", "type=volume,src=data,dst=/data"),
            ("data:/data:nocopy,ro", "src=data,dst=/data,ro,volume-nocopy"),
            ("/data", "dst=/data"),
            ("/srv/a,b:/page:ro", "type=bind,\"src=/srv/a,b\",dst=/page,readonly"),
            ("/srv:/page:ro,Z", "type=bind,src=/srv,dst=/page,readonly"),
            ("/srv:/page:cached", "type=bind,src=/srv,dst=/page"),
            ("/srv:/page:rslave", "type=bind,src=/srv,dst=/page,bind-propagation=rslave"),
        ] {
            assert_eq!(parse_volume(short), mount(long), "{short}");
        }
        for (text, why) in [
            ("data:/data:no", "expected ro, nocopy or rslave"),
            ("a:b:c:d", "is not SOURCE:TARGET"),
            ("data:relative", "`relative` is not an absolute path"),
            ("./page:/page", "`./page` is not an absolute path of the node"),
        ] {
            let error = parse_volume(text).expect_err(text);
            assert!(error.contains(why), "{text}: {error}");
        }
        assert_eq!(parse_tmpfs("/run"), mount("type=tmpfs,dst=/run"));
        let short = "/run:rw,exec,size=65536k";
        let long = "type=tmpfs,dst=/run,tmpfs-size=64m,tmpfs-exec";
        assert_eq!(parse_tmpfs(short), mount(long));
        assert_eq!(parse_tmpfs("/run:noexec,mode=1770"), mount("type=tmpfs,dst=/run,tmpfs-mode=1770"));
        assert!(parse_tmpfs("run").is_err() && parse_tmpfs("/run:uid=me").is_err());
    }
}
