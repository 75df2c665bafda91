//! `--security-opt`, with Docker's values.

use crate::Failure;
use rswarm_control::model::{RuntimeOptions, Seccomp};
use rswarm_system::seccomp::check_seccomp;
use std::fs::File;
use std::io::Read;
use std::str::FromStr;

/// The maximum number of bytes read from a seccomp profile, before its whitespace is removed for storage.
const SECCOMP_FILE_BYTES_MAX: u64 = 1 << 20;

/// One `--security-opt`: `NAME=VALUE`, or as in older files `NAME:VALUE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecurityOption {
    /// The seccomp filter.
    Seccomp(Seccomp),
    /// The path of a custom seccomp profile.
    SeccompFile(String),
    /// The AppArmor profile; empty for the default.
    AppArmor(String),
    /// Whether processes may gain privileges.
    NewPrivileges(bool),
    /// An option that has no effect because it is always in force, such as `label=disable`.
    NoOp,
}

impl SecurityOption {
    pub fn apply(self, profile: &mut RuntimeOptions) -> Result<(), Failure> {
        match self {
            Self::Seccomp(filter) => profile.seccomp = filter,
            Self::SeccompFile(path) => {
                profile.seccomp = read_seccomp_profile(&path).map_err(Failure::usage_error)?
            }
            Self::AppArmor(name) => profile.apparmor = name,
            Self::NewPrivileges(allowed) => profile.new_privileges = allowed,
            Self::NoOp => {}
        }
        Ok(())
    }
}

impl FromStr for SecurityOption {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, value) = text.split_once(['=', ':']).unwrap_or((text, ""));
        match (name, value) {
            ("seccomp", "unconfined") => Ok(Self::Seccomp(Seccomp::Unconfined)),
            ("seccomp", "builtin" | "default") => Ok(Self::Seccomp(Seccomp::Default)),
            ("seccomp", path) if !path.is_empty() => Ok(Self::SeccompFile(path.into())),
            ("no-new-privileges", "" | "true") => Ok(Self::NewPrivileges(false)),
            ("no-new-privileges", "false") => Ok(Self::NewPrivileges(true)),
            ("apparmor", "builtin" | "default" | "docker-default") => Ok(Self::AppArmor(String::new())),
            ("apparmor", name) if !name.is_empty() => Ok(Self::AppArmor(name.into())),
            ("label", "disable") => Ok(Self::NoOp),
            ("label", _) => Err("SELinux labels are not supported".into()),
            _ => Err("expected seccomp=unconfined|builtin|FILE, apparmor=unconfined|builtin|NAME or \
             no-new-privileges[=true|false]"
                .into()),
        }
    }
}

fn read_seccomp_profile(path: &str) -> Result<Seccomp, String> {
    let mut text = String::new();
    File::open(path)
        .and_then(|file| file.take(SECCOMP_FILE_BYTES_MAX).read_to_string(&mut text))
        .map_err(|error| format!("cannot read {path}: {error}"))?;
    check_seccomp(&text).map_err(|reason| format!("{path} is not a valid seccomp profile: {reason}"))?;
    let json: serde_json::Value =
        serde_json::from_str(&text).map_err(|error| format!("{path} is not valid JSON: {error}"))?;
    let text = json.to_string();
    match text.len() {
        0..=Seccomp::TEXT_MAX => Ok(Seccomp::Custom(text)),
        length => Err(format!(
            "{path} is too large: {length} bytes without whitespace (maximum {})",
            Seccomp::TEXT_MAX
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The container's options after applying one security option, or the reason why it is rejected.
    fn applied(text: &str) -> Result<RuntimeOptions, String> {
        let mut profile = RuntimeOptions::default();
        text.parse::<SecurityOption>()?.apply(&mut profile).map_err(|failure| failure.to_string())?;
        Ok(profile)
    }

    #[test]
    fn dockers_security_options_are_read() {
        let filter = |seccomp| Ok(RuntimeOptions { seccomp, ..RuntimeOptions::default() });
        assert_eq!(applied("seccomp=unconfined"), filter(Seccomp::Unconfined));
        assert_eq!(applied("seccomp:unconfined"), filter(Seccomp::Unconfined));
        let sudo = RuntimeOptions { new_privileges: true, ..RuntimeOptions::default() };
        assert_eq!(applied("no-new-privileges=false"), Ok(sudo));
        assert_eq!(
            applied("apparmor=mine"),
            Ok(RuntimeOptions { apparmor: "mine".into(), ..RuntimeOptions::default() })
        );
        for default_option in
            ["seccomp=builtin", "no-new-privileges", "no-new-privileges:true", "label:disable"]
        {
            assert_eq!(applied(default_option), Ok(RuntimeOptions::default()), "{default_option}");
        }
        for (text, why) in [
            ("label=type:mine", "SELinux labels are not supported"),
            ("seccomp=/no/such/file", "cannot read /no/such/file"),
            ("seccomp=/dev/null", "/dev/null is not a valid seccomp profile"),
            ("seccomp", "expected"),
        ] {
            let rejected = applied(text).expect_err("it is wrong");
            assert!(rejected.contains(why), "{rejected}");
        }
    }

    #[test]
    fn a_seccomp_profile_is_sent_without_whitespace() {
        let path = std::env::temp_dir().join(format!("rswarm-seccomp-{}.json", std::process::id()));
        std::fs::write(&path, "{\n  \"defaultAction\": \"SCMP_ACT_ALLOW\"\n}\n").expect("it is written");
        let read = applied(&format!("seccomp={}", path.display()));
        std::fs::remove_file(&path).expect("it is there");
        let text = "{\"defaultAction\":\"SCMP_ACT_ALLOW\"}".to_owned();
        assert_eq!(read.expect("it is a filter").seccomp, Seccomp::Custom(text));
    }
}
