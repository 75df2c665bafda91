//! Files of environment variables for `--env-file`, as Docker reads them: one variable on each line, whose
//! value is everything after the `=`, quotes and trailing spaces included.

use super::flags::EnvVarArg;
use anyhow::{Context, Result, bail, ensure};
use std::fs::File;
use std::io::{BufRead, BufReader, Read as _};
use std::path::Path;

/// Maximum line length in bytes, including the line ending. The Docker CLI also rejects longer lines.
const LINE_MAX: u64 = 64 << 10;
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// The variables of a file, in order.
pub fn read(path: &Path) -> Result<Vec<EnvVarArg>> {
    let variables =
        File::open(path).map_err(anyhow::Error::from).and_then(|file| parse(BufReader::new(file)));
    variables.with_context(|| format!("cannot read the variables in {}", path.display()))
}

fn parse(mut file: impl BufRead) -> Result<Vec<EnvVarArg>> {
    let mut variables = Vec::new();
    let mut line = Vec::new();
    for number in 1.. {
        line.clear();
        let length = file.by_ref().take(LINE_MAX).read_until(b'\n', &mut line)?;
        if length == 0 {
            break;
        }
        ensure!(length as u64 != LINE_MAX, "line {number} is longer than 64 KiB");
        let text = match number {
            1 => line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&line),
            _ => line.as_slice(),
        };
        variables.extend(parse_env_line(text).with_context(|| format!("line {number}"))?);
    }
    Ok(variables)
}

/// Parses the variable on a line; `None` if the line is empty or a comment.
fn parse_env_line(line: &[u8]) -> Result<Option<EnvVarArg>> {
    let line = std::str::from_utf8(line).context("invalid UTF-8")?;
    let line = line.strip_suffix('\n').unwrap_or(line);
    let line = line.strip_suffix('\r').unwrap_or(line).trim_start();
    if line.is_empty() || line.starts_with('#') {
        return Ok(None);
    }
    let name = line.split('=').next().unwrap_or_default();
    if name.contains([' ', '\t']) {
        bail!("variable name `{name}` contains whitespace; expected NAME=VALUE");
    }
    let variable: EnvVarArg = line.parse().map_err(anyhow::Error::msg)?;
    Ok(Some(variable))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &[u8]) -> Result<Vec<String>, String> {
        let variables = parse(text).map_err(|error| format!("{error:#}"))?;
        let variables = variables.into_iter().filter_map(EnvVarArg::resolve);
        Ok(variables.map(|variable| format!("{}={}", variable.name, variable.value)).collect())
    }

    #[test]
    fn env_files_are_parsed_as_in_docker() {
        let path = format!("PATH={}", std::env::var("PATH").expect("every shell has one"));
        for (text, variables) in [
            ("A=1\nB=2", &["A=1", "B=2"][..]),
            ("\u{feff}A=1\r\nB=2\r\n", &["A=1", "B=2"]),
            ("# A=1\n\n \t \n  # B=2\n  C=3", &["C=3"]),
            ("A= 1 # one \nB=\"x y\"\nC='z'\nD=$A\\n", &["A= 1 # one ", "B=\"x y\"", "C='z'", "D=$A\\n"]),
            ("A=\nB==\nwith.dots-1=x", &["A=", "B==", "with.dots-1=x"]),
            ("RSWARM_NOT_SET_ANYWHERE\nPATH", &[path.as_str()]),
            ("", &[]),
        ] {
            let read = read(text.as_bytes()).expect("variables");
            assert_eq!(read, variables, "{text:?}");
        }
    }

    #[test]
    fn invalid_lines_are_rejected_with_their_line_number() {
        let long = format!("A=1\nB={}", "x".repeat(1 << 16));
        for (text, expected) in [
            (&b"A=1\nexport B=2"[..], "line 2: variable name `export B` contains whitespace"),
            (b"B =2", "line 1: variable name `B ` contains whitespace"),
            (b"\n=2", "line 2: expected NAME=VALUE"),
            (b"A=\xff", "line 1: invalid UTF-8"),
            (long.as_bytes(), "line 2 is longer than 64 KiB"),
        ] {
            let error = read(text).expect_err("no variable");
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
