//! The options of `RUN --mount`, and their defaults.

use std::collections::BTreeMap;

use super::Sources;
use super::state::State;
use crate::diagnostic::{quote, unknown_value_message};
use crate::parse::{MountFields, parse_bool};
use crate::{Mount, Permissions, Sharing, Source, path};

const TYPES: &[&str] = &["bind", "cache", "tmpfs", "secret", "ssh"];
/// Each `--mount` option, with the mount types that accept it.
const OPTIONS: [(&str, &[&str]); 13] = [
    ("type", TYPES),
    ("target", TYPES),
    ("id", TYPES),
    ("readonly", TYPES),
    ("source", &["bind", "cache", "secret"]),
    ("from", &["bind", "cache"]),
    ("sharing", &["cache"]),
    ("size", &["tmpfs"]),
    ("env", &["secret"]),
    ("required", &["secret", "ssh"]),
    ("mode", &["cache", "secret", "ssh"]),
    ("uid", &["cache", "secret", "ssh"]),
    ("gid", &["cache", "secret", "ssh"]),
];

pub fn plan(state: &State, written: &[MountFields], sources: &Sources) -> Result<Vec<Mount>, String> {
    let mut mounts = Vec::new();
    for fields in written {
        let ssh_count = mounts.iter().filter(|mount| matches!(mount, Mount::Ssh { .. })).count();
        mounts.push(MountOptions::expand(state, fields)?.to_mount(sources, ssh_count)?);
    }
    Ok(mounts)
}

struct MountOptions<'a> {
    state: &'a State<'a>,
    /// The expanded values, by the names in [`OPTIONS`].
    values: BTreeMap<&'a str, String>,
}

impl<'a> MountOptions<'a> {
    fn expand(state: &'a State, fields: &'a MountFields) -> Result<Self, String> {
        let option_names = OPTIONS.map(|(name, _)| name);
        let mut values = BTreeMap::new();
        for (key, value) in fields {
            let name = match key.as_str() {
                "src" => "source",
                "dst" | "destination" => "target",
                "ro" | "rw" | "readwrite" => "readonly",
                "" => return Err("--mount has an empty option; remove the extra comma or space".to_owned()),
                name if option_names.contains(&name) => name,
                name => return Err(unknown_value_message("mount option", name, &option_names)),
            };
            let mut value = match (name, value) {
                ("from", Some(value)) => value.clone(),
                (_, Some(value)) => state.expand(value)?,
                ("readonly" | "required", None) => true.to_string(),
                (_, None) => {
                    return Err(format!("the mount option `{key}` has no value; write `{key}=VALUE`"));
                }
            };
            if key == "rw" || key == "readwrite" {
                value = (!parse_bool(&value)?).to_string();
            }
            path::validate(&value)?;
            values.insert(name, value);
        }
        Ok(Self { state, values })
    }

    fn to_mount(&self, sources: &Sources, ssh_count: usize) -> Result<Mount, String> {
        let kind = self.values.get("type").map_or("bind", String::as_str).to_ascii_lowercase();
        let from = self.get("from").and_then(|name| sources.get(name)).cloned();
        let source = path::relative(self.get("source").unwrap_or_default());
        let readonly = self.boolean("readonly")?;
        let mount = match kind.as_str() {
            "bind" => Mount::Bind {
                target: self.target(None)?,
                from: from.unwrap_or(Source::Context(String::new())),
                source,
                writable: readonly == Some(false),
            },
            "cache" => Mount::Cache {
                target: self.target(None)?,
                id: self
                    .get("id")
                    .map(str::to_owned)
                    .or(self.get("target").map(path::clean))
                    .unwrap_or_default(),
                from: from.unwrap_or(Source::Scratch),
                source,
                sharing: match self.get("sharing").unwrap_or("shared").to_ascii_lowercase().as_str() {
                    "shared" => Sharing::Shared,
                    "private" => Sharing::Private,
                    "locked" => Sharing::Locked,
                    other => {
                        return Err(unknown_value_message(
                            "sharing mode",
                            other,
                            &["shared", "private", "locked"],
                        ));
                    }
                },
                readonly: readonly == Some(true),
                permissions: self.permissions(0o755)?,
            },
            "tmpfs" if readonly == Some(true) => {
                return Err("a tmpfs mount cannot be read-only; remove the option".to_owned());
            }
            "tmpfs" => Mount::Tmpfs {
                target: self.target(None)?,
                size_bytes: self.get("size").map(parse_size).transpose()?.filter(|size| *size > 0),
            },
            "secret" => self.to_secret()?,
            "ssh" => Mount::Ssh {
                id: self.get("id").unwrap_or("default").to_owned(),
                target: self.target(Some(&format!("/run/buildkit/ssh_agent.{ssh_count}")))?,
                required: self.boolean("required")? == Some(true),
                permissions: self.permissions(0o600)?,
            },
            other => return Err(unknown_value_message("mount type", other, TYPES)),
        };
        match OPTIONS.iter().find(|(name, types)| self.get(name).is_some() && !types.contains(&kind.as_str()))
        {
            Some((name, _)) => {
                Err(format!("`{name}` does not apply to {kind} mounts; remove it, or change `type`"))
            }
            None => Ok(mount),
        }
    }

    fn to_secret(&self) -> Result<Mount, String> {
        let id = match (self.get("id"), self.get("source"), self.get("target")) {
            (Some(_), Some(_), _) => {
                return Err("a secret mount has both `id` and `source`; remove `source`".to_owned());
            }
            (Some(id), ..) | (_, Some(id), _) => id,
            (.., Some(target)) => path::file_name(target),
            _ => return Err("a secret mount has no ID; add `id=NAME`".to_owned()),
        };
        let default = format!("/run/secrets/{}", path::file_name(id));
        let has_file = self.get("target").is_some() || self.get("env").is_none();
        Ok(Mount::Secret {
            id: id.to_owned(),
            target: has_file.then(|| self.target(Some(&default))).transpose()?,
            env: self.get("env").map(str::to_owned),
            required: self.boolean("required")? == Some(true),
            permissions: self.permissions(0o400)?,
        })
    }

    /// Returns the absolute mount target. Without a target or a default, it is the working directory, as in BuildKit.
    fn target(&self, default: Option<&str>) -> Result<String, String> {
        match self.state.absolute(self.get("target").or(default).unwrap_or("."))? {
            target if target == "/" => {
                Err("a mount needs a target other than `/`; set `target=PATH`".to_owned())
            }
            target => Ok(target),
        }
    }

    fn permissions(&self, default_mode: u32) -> Result<Permissions, String> {
        let id = |name| {
            let text = self.values.get(name).map_or("0", String::as_str);
            text.parse().map_err(|_| format!("invalid {name} {} in --mount; use a number", quote(text)))
        };
        let mode =
            self.values.get("mode").map_or(Ok(default_mode), |text| match u32::from_str_radix(text, 8) {
                Ok(mode @ ..=0o7777) => Ok(mode),
                _ => {
                    Err(format!("invalid mode {} in --mount; use an octal number such as 0440", quote(text)))
                }
            })?;
        Ok(Permissions { uid: id("uid")?, gid: id("gid")?, mode })
    }

    fn boolean(&self, name: &str) -> Result<Option<bool>, String> {
        self.values.get(name).map(|text| parse_bool(text)).transpose()
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }
}

/// Parses a size such as `64m` or `1.5GiB`. All units are binary.
fn parse_size(text: &str) -> Result<u64, String> {
    let lower = text.to_ascii_lowercase();
    let (number, unit) = lower.split_at(lower.find(char::is_alphabetic).unwrap_or(lower.len()));
    let prefix = unit.strip_suffix("ib").or(unit.strip_suffix('b')).unwrap_or(unit);
    match (
        number.trim().parse::<f64>(),
        ["", "k", "m", "g", "t", "p"].iter().position(|candidate| *candidate == prefix),
    ) {
        (Ok(number @ 0.0..), Some(power)) => Ok((number * (1u64 << (10 * power)) as f64) as u64),
        _ => Err(format!("invalid size {} in --mount; write it like `64m`", quote(text))),
    }
}
