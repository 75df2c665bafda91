//! The values of the flags of `rswarm build`.

use crate::output::units;
use rswarm_deploy::build::Secret;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

/// Looks up an environment variable.
pub type Environment<'a> = &'a dyn Fn(&str) -> Option<OsString>;

/// `NAME` or `NAME=VALUE`.
pub fn parse_optional_value(text: &str) -> Result<(String, Option<String>), String> {
    match text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value))) {
        ("", _) => Err("the name is empty".into()),
        (name, value) => Ok((name.into(), value.map(Into::into))),
    }
}

pub fn parse_ssh(text: &str) -> Result<(String, Option<PathBuf>), String> {
    parse_optional_value(text).map(|(id, path)| (id, path.filter(|path| !path.is_empty()).map(Into::into)))
}

pub fn parse_context(text: &str) -> Result<(String, String), String> {
    match parse_optional_value(text)? {
        (name, Some(source)) if !source.is_empty() => Ok((name, source)),
        _ => Err("expected NAME=DIRECTORY, NAME=GIT_URL or NAME=docker-image://IMAGE".into()),
    }
}

pub fn parse_platform(text: &str) -> Result<String, String> {
    match text {
        _ if text.contains(',') => Err("a build has one platform; build each one under its own tag".into()),
        "local" => Ok(String::new()),
        _ => Ok(text.into()),
    }
}

/// Parses a duration such as `12h` or `7d` into milliseconds. The result is at least 1, because the daemon treats 0 as
/// no limit.
pub fn parse_age_ms(text: &str) -> Result<u64, String> {
    let age = match text.strip_suffix('d').filter(|days| days.parse::<f64>().is_ok()) {
        Some(days) => units::parse_duration(&format!("{days}h")).map(|hours| hours * 24),
        None => units::parse_duration(text),
    };
    age.map(|age| (age.as_millis() as u64).max(1))
        .map_err(|_| "expected a duration, such as 12h or 7d".into())
}

/// Parses `--secret` in Docker's syntax, extended with `from=cluster`. Errors never quote values, which could be the
/// secret itself.
pub fn parse_secret(text: &str, environment: Environment<'_>) -> Result<(String, Secret), String> {
    const FORMS: &str = "expected id=ID,src=FILE or id=ID,env=VARIABLE or id=ID,from=cluster[,src=SECRET]";
    let [mut id, mut kind, mut source, mut variable] = [None; 4];
    for field in text.split(',') {
        let (key, value) = field.split_once('=').filter(|(_, value)| !value.is_empty()).ok_or(FORMS)?;
        let slot = match (key.to_lowercase().as_str(), value) {
            ("id", _) => &mut id,
            ("type", "file" | "env") | ("from", "cluster") => &mut kind,
            ("src" | "source", _) => &mut source,
            ("env", _) => &mut variable,
            _ => return Err(FORMS.into()),
        };
        if slot.replace(value).is_some() {
            return Err(FORMS.into());
        }
    }
    let id = id.ok_or(FORMS)?;
    let name = variable.or(source).unwrap_or(id);
    let value = environment(name).map(|value| Secret::Value(value.into_vec()));
    let secret = match (kind, source, variable) {
        (Some("cluster"), _, None) => Secret::Cluster(name.into()),
        (Some("file"), _, None) | (None, Some(_), None) => Secret::File(name.into()),
        (Some("env"), _, None) | (Some("env") | None, None, Some(_)) => {
            value.ok_or_else(|| format!("the environment variable for `{id}` is not set"))?
        }
        (None, None, None) => value.unwrap_or_else(|| Secret::File(id.into())),
        _ => return Err(FORMS.into()),
    };
    Ok((id.into(), secret))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_come_from_files_variables_or_the_cluster() {
        let parse = |text| parse_secret(text, &|name| (name == "SET").then(|| "v".into())).map(|(_, it)| it);
        for text in ["id=SET", "id=a,env=SET", "type=env,id=SET", "type=env,id=a,src=SET"] {
            assert!(parse(text) == Ok(Secret::Value("v".into())), "{text}");
        }
        for text in ["id=a", "id=SET,src=a", "type=file,id=b,source=a"] {
            assert!(parse(text) == Ok(Secret::File("a".into())), "{text}");
        }
        for text in ["id=a,from=cluster", "id=b,from=cluster,src=a"] {
            assert!(parse(text) == Ok(Secret::Cluster("a".into())), "{text}");
        }
        for text in ["a", "src=a", "id=a,env=UNSET", "id=a,src=b,env=SET", "id=a,from=b", "id=a,id=b"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn an_age_may_be_in_days_and_is_never_zero() {
        let ages = ["0.5d", "1m", "0", "1m2d"].map(|text| parse_age_ms(text).ok());
        assert_eq!(ages, [Some(43_200_000), Some(60_000), Some(1), None]);
    }
}
