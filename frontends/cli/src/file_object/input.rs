//! Reads the data of a secret or config from a file, standard input or a prompt.

use crate::prompt::prompt_user;
use crate::{Context, Failure};
use anyhow::{Context as _, Result};
use rswarm_control::model::FileObjectKind;
use std::fs::File;
use std::io::{IsTerminal as _, Read as _, stdin};
use std::path::Path;

/// Reads `file`, or standard input if it is `-`. On a terminal, prompts for a secret without echoing it.
pub fn read(
    cx: &mut Context,
    kind: FileObjectKind,
    name: &str,
    file: &Path,
    allow_empty: bool,
) -> Result<Vec<u8>> {
    let is_stdin = file.as_os_str() == "-";
    if is_stdin && kind == FileObjectKind::Secret && stdin().is_terminal() {
        let input = prompt_user(cx, &format!("Value of {name} (not shown): "), true, "specify a file")?;
        if allow_empty && input.is_empty() {
            return Ok(Vec::new());
        }
        return Ok(validate_size(kind, "the entered value", input.into_bytes())?);
    }
    let source = if is_stdin { "standard input".to_owned() } else { file.display().to_string() };
    // Reading one extra byte distinguishes an oversized file from one that just fits.
    let limit = kind.max_bytes() as u64 + 1;
    let mut bytes = Vec::new();
    let read = if is_stdin {
        stdin().take(limit).read_to_end(&mut bytes)
    } else {
        File::open(file).and_then(|file| file.take(limit).read_to_end(&mut bytes))
    };
    read.with_context(|| format!("cannot read {source}"))?;
    if allow_empty && bytes.is_empty() {
        return Ok(bytes);
    }
    Ok(validate_size(kind, &source, bytes)?)
}

/// Checks that the data is neither empty nor too large.
fn validate_size(kind: FileObjectKind, source: &str, bytes: Vec<u8>) -> Result<Vec<u8>, Failure> {
    let max_bytes = kind.max_bytes();
    if bytes.is_empty() {
        return Err(Failure::general(format!("{source} is empty: use --allow-empty if that is intended")));
    }
    if bytes.len() > max_bytes {
        let failure = Failure::general(format!(
            "{source} is too large: the maximum size of a {kind} is {max_bytes} bytes"
        ));
        return Err(failure.with_help("put larger files in an image or a volume"));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_has_at_least_one_byte_and_a_limit() {
        let checked = |kind, length: usize| {
            let checked = validate_size(kind, "x", vec![0; length]);
            checked.map(|bytes| bytes.len()).map_err(|failure| failure.to_string())
        };
        assert_eq!(checked(FileObjectKind::Secret, 511_999), Ok(511_999));
        assert_eq!(checked(FileObjectKind::Config, 1_023_999), Ok(1_023_999));
        let large = "x is too large: the maximum size of a secret is 511999 bytes".to_owned();
        assert_eq!(checked(FileObjectKind::Secret, 512_000), Err(large));
        let empty = "x is empty: use --allow-empty if that is intended".to_owned();
        assert_eq!(checked(FileObjectKind::Config, 0), Err(empty));
    }
}
