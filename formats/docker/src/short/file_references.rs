//! Secrets and configs as files in containers.

use super::split_fields;
use rswarm_control::model::{FileReference, OnChange, signal_number};

/// A secret or a config as a file: its name alone, or a line of CSV such as
/// `source=key,target=tls.key,uid=100,gid=100,mode=0400,on-change=signal=HUP`.
pub fn parse_file_reference(text: &str) -> Result<FileReference, String> {
    let mut file = FileReference { mode: FileReference::DEFAULT_MODE, ..FileReference::default() };
    for part in split_fields(text)? {
        match part.split_once('=') {
            Some(("source" | "src", name)) => file.name = name.to_owned(),
            Some(("target", path)) => file.target = path.to_owned(),
            Some(("uid", id)) => file.uid = parse_owner(id)?,
            Some(("gid", id)) => file.gid = parse_owner(id)?,
            Some(("mode", bits)) => file.mode = parse_permission_bits(bits)?,
            Some(("on-change", effect)) => file.on_change = on_change(effect)?,
            Some(("type", kind @ ("env" | "mount"))) => file.as_env = kind == "env",
            None if part == text => file.name = part,
            _ => {
                return Err(format!(
                    "unknown option `{part}`; expected source=, target=, type=env, uid=, gid=, mode= or on-change="
                ));
            }
        }
    }
    if file.name.is_empty() {
        return Err("source= is missing; set it to the name of the secret or config".into());
    }
    // Normalize the default target, so that both spellings compare equal.
    if file.target == file.name {
        file.target.clear();
    }
    Ok(file)
}

/// Parses what happens to a running task when its secret or config changes: `restart`, `signal=HUP` or `none`.
pub fn on_change(text: &str) -> Result<OnChange, String> {
    match text.split_once('=') {
        None if text == "restart" => Ok(OnChange::Restart),
        None if text == "none" => Ok(OnChange::Nothing),
        Some(("signal", name)) if signal_number(name).is_some() => Ok(OnChange::Signal(name.to_owned())),
        Some(("signal", name)) => Err(format!("unknown signal `{name}`; use a value such as signal=HUP")),
        _ => Err(format!("invalid value `{text}`; expected restart, signal=HUP or none")),
    }
}

fn parse_owner(text: &str) -> Result<u32, String> {
    text.parse().map_err(|_| format!("`{text}` is not a numeric user or group ID"))
}

/// Permission bits in octal: `0440`, `0o440` or `440`.
pub fn parse_permission_bits(text: &str) -> Result<u32, String> {
    let bits = u32::from_str_radix(text.strip_prefix("0o").unwrap_or(text), 8);
    let bits = bits.ok().filter(|bits| *bits <= 0o7777);
    bits.ok_or_else(|| format!("`{text}` is not a file mode; use octal, such as 0440"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_in_both_forms() {
        let defaults = FileReference { name: "tls.key".into(), mode: 0o444, ..FileReference::default() };
        for text in ["tls.key", "source=tls.key", "src=tls.key,target=tls.key"] {
            assert_eq!(parse_file_reference(text).as_ref(), Ok(&defaults), "{text}");
        }
        let text = "source=tls.key,target=/etc/key,uid=100,gid=101,mode=0440,on-change=signal=HUP";
        let all = FileReference {
            target: "/etc/key".into(),
            uid: 100,
            gid: 101,
            mode: 0o440,
            on_change: OnChange::Signal("HUP".into()),
            ..defaults.clone()
        };
        assert_eq!(parse_file_reference(text), Ok(all));
        let strict = FileReference { mode: 0o400, on_change: OnChange::Nothing, ..defaults };
        assert_eq!(parse_file_reference("source=tls.key,mode=400,on-change=none"), Ok(strict));
    }

    #[test]
    fn a_mistake_in_a_file_is_named() {
        for (text, why) in [
            ("", "source= is missing"),
            ("target=/x", "source= is missing"),
            ("a,b", "unknown option `a`"),
            ("source=a,colour=red", "unknown option `colour=red`"),
            ("source=a,mode=0888", "`0888` is not a file mode"),
            ("source=a,uid=root", "`root` is not a numeric user"),
            ("source=a,on-change=signal=NOPE", "unknown signal `NOPE`"),
            ("source=a,on-change=reload", "expected restart, signal=HUP or none"),
        ] {
            let error = parse_file_reference(text).expect_err(text);
            assert!(error.contains(why), "{text}: {error}");
        }
    }

    #[test]
    fn permissions_are_octal() {
        for text in ["0440", "0o440", "440"] {
            assert_eq!(parse_permission_bits(text), Ok(0o440), "{text}");
        }
        for text in ["", "0o", "8", "rw", "77777", "-1"] {
            assert!(parse_permission_bits(text).is_err(), "{text}");
        }
    }
}
