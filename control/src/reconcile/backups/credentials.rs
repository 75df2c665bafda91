//! Credentials files: the environment variables that restic reads, in a form that a shell can also source.

use super::destination::{is_plain_name, split_endpoint};
use super::{Destination, ParseError};
use crate::model::FileObjectKind;
use crate::rejection::Rejection;
use crate::rules::lookup::name_hint;
use crate::rules::volume_use::list;
use crate::state::State;
use crate::util::spelling::sanitize_for_display;
use std::collections::BTreeMap;
use std::fmt;

/// The contents of a credentials file. Variables that it does not set are empty.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Credentials {
    /// `RESTIC_PASSWORD`.
    pub password: String,
    /// `AWS_ACCESS_KEY_ID`.
    pub access_key_id: String,
    /// `AWS_SECRET_ACCESS_KEY`.
    pub secret_access_key: String,
    /// `AWS_SESSION_TOKEN`.
    pub session_token: String,
    /// `AWS_REGION`, or else `AWS_DEFAULT_REGION`.
    pub region: String,
    /// `AWS_ENDPOINT_URL_S3` or else `AWS_ENDPOINT_URL`, as `SCHEME://HOST[:PORT]`.
    pub endpoint: String,
}

impl Credentials {
    /// Parses lines of `[export] NAME=VALUE`. Other variables are ignored, and none are expanded.
    ///
    /// # Errors
    /// If a line or a value is malformed.
    pub fn parse(file: &[u8]) -> Result<Self, ParseError> {
        let text =
            str::from_utf8(file).map_err(|_| ParseError("the credentials are not UTF-8 text".into()))?;
        let mut variables = BTreeMap::new();
        for (index, line) in text.trim_start_matches('\u{feff}').lines().map(str::trim).enumerate() {
            if !line.is_empty() && !line.starts_with('#') {
                let (name, value) = parse_line(line).map_err(|reason| {
                    ParseError(format!("line {} of the credentials {reason}", index + 1))
                })?;
                variables.insert(name, value);
            }
        }
        let get = |name: &str| variables.get(name).filter(|value| !value.is_empty()).cloned();
        let key = |name: &str| match get(name).unwrap_or_default() {
            value if value.chars().all(|c| c.is_ascii_graphic()) => Ok(value),
            _ => Err(ParseError(format!("{name} contains spaces or non-ASCII characters"))),
        };
        let region = get("AWS_REGION").or_else(|| get("AWS_DEFAULT_REGION")).unwrap_or_default();
        if !region.is_empty() && !is_plain_name(&region) {
            return Err(ParseError("AWS_REGION must be a name such as eu-central-1".into()));
        }
        let url = get("AWS_ENDPOINT_URL_S3").or_else(|| get("AWS_ENDPOINT_URL"));
        let endpoint = match url.as_deref().map(split_endpoint) {
            None => String::new(),
            Some(Some((endpoint, ""))) => endpoint,
            Some(_) => {
                return Err(ParseError(
                    "AWS_ENDPOINT_URL must be http[s]://HOST[:PORT], without a path".into(),
                ));
            }
        };
        Ok(Self {
            password: get("RESTIC_PASSWORD").unwrap_or_default(),
            access_key_id: key("AWS_ACCESS_KEY_ID")?,
            secret_access_key: get("AWS_SECRET_ACCESS_KEY").unwrap_or_default(),
            session_token: key("AWS_SESSION_TOKEN")?,
            region,
            endpoint,
        })
    }

    /// Checks that the credentials set every variable needed to back up `volume` (the cluster, if empty) to
    /// `destination`.
    ///
    /// # Errors
    /// Names the missing variables.
    pub fn check_for(&self, destination: &Destination, volume: &str) -> Result<(), ParseError> {
        let is_s3 = matches!(destination, Destination::S3(_));
        let variables = [
            ("RESTIC_PASSWORD", &self.password, is_s3 || volume.is_empty()),
            ("AWS_ACCESS_KEY_ID", &self.access_key_id, is_s3),
            ("AWS_SECRET_ACCESS_KEY", &self.secret_access_key, is_s3),
        ];
        let missing = variables.iter().filter(|(_, value, is_needed)| *is_needed && value.is_empty());
        match list(missing.map(|(name, ..)| name)).as_str() {
            "" => Ok(()),
            names => Err(ParseError(format!("{destination} needs credentials that set {names}"))),
        }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

/// The current data of the named secret, or an empty slice if the name is empty.
///
/// # Errors
/// If there is no such secret.
pub fn credentials_file<'a>(state: &'a State, secret: &str) -> Result<&'a [u8], Rejection> {
    if secret.is_empty() {
        return Ok(&[]);
    }
    let file_object = state.file_object_by_name(FileObjectKind::Secret, secret);
    let payload = file_object.and_then(|file_object| state.payload(file_object.current_version().1.payload));
    payload.map(|payload| &payload.bytes.0[..]).ok_or_else(|| {
        let hint = name_hint(secret, state.file_objects_by_kind(FileObjectKind::Secret).map(|it| it.name.as_str()));
        // Cut the name at `=`, so that the error leaks no key if the user passed the file's contents instead of a name.
        let name = sanitize_for_display(secret.split('=').next().unwrap_or_default());
        Rejection::NotFound(format!(
            "no such secret: {name}{hint}\nhelp: store the credentials file with `rswarm secret create NAME FILE`"
        ))
    })
}

fn parse_line(line: &str) -> Result<(&str, String), &'static str> {
    const MALFORMED: &str = "is not of the form NAME=VALUE";
    let (name, raw) = line.split_once('=').ok_or(MALFORMED)?;
    let (["export", name] | [name]) = name.split_whitespace().collect::<Vec<_>>()[..] else {
        return Err(MALFORMED);
    };
    let mut chars = raw.trim_start().chars();
    let Some(quote) = chars.next().filter(|c| matches!(c, '"' | '\'')) else {
        let end = [" #", "\t#"].into_iter().filter_map(|comment| raw.find(comment)).min();
        return Ok((name, raw[..end.unwrap_or(raw.len())].trim().to_owned()));
    };
    let mut value = String::new();
    loop {
        match chars.next().ok_or("has no closing quote")? {
            c if c == quote => break,
            '\\' if quote == '"' && chars.as_str().starts_with(['"', '\\', '$', '`']) => {
                value.extend(chars.next())
            }
            c => value.push(c),
        }
    }
    match chars.as_str().trim_start().chars().next() {
        None | Some('#') => Ok((name, value)),
        Some(_) => Err("has text after the closing quote"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_as_editors_and_shells_write_them() {
        for (file, password) in [
            ("RESTIC_PASSWORD=a#b=", "a#b="),
            ("\u{feff}# keys\r\n\r\nexport RESTIC_PASSWORD=a\r\nOTHER=b\r\n", "a"),
            ("  RESTIC_PASSWORD = a b # comment", "a b"),
            (r"RESTIC_PASSWORD=' $a #\' # comment", r" $a #\"),
            (r#"RESTIC_PASSWORD="a\"\$\n""#, r#"a"$\n"#),
            ("RESTIC_PASSWORD=a\nRESTIC_PASSWORD=b", "b"),
            ("RESTIC_PASSWORD= # fill in", ""),
        ] {
            assert_eq!(Credentials::parse(file.as_bytes()).expect(file).password, password);
        }
        let parsed =
            Credentials::parse(b"AWS_REGION=a\nAWS_DEFAULT_REGION=b\nAWS_ENDPOINT_URL=host:9000/").unwrap();
        assert_eq!((&*parsed.region, &*parsed.endpoint), ("a", "https://host:9000"));
    }

    #[test]
    fn errors_and_debug_output_contain_no_values() {
        for file in [
            "hunter2",
            "A='hunter2",
            "A='a'hunter2",
            "AWS_ENDPOINT_URL=http://a:hunter2@b",
            "AWS_REGION=hunter2/",
        ] {
            assert!(!Credentials::parse(file.as_bytes()).expect_err(file).to_string().contains("hunter2"));
        }
        assert!(!format!("{:?}", Credentials::parse(b"RESTIC_PASSWORD=hunter2")).contains("hunter2"));
    }
}
