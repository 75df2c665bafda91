//! Decodes a file as editors may save it: with a byte order mark, as UTF-16, or with CRLF line endings.

/// The maximum size of a Compose or env file, in bytes.
const BYTES_MAX: usize = 4 << 20;
pub(super) const NOT_UTF8: &str = "the file is not valid UTF-8; save the file as UTF-8";

/// The reason why a file cannot be read, with its line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyntaxError {
    /// The line, from 1.
    pub line: usize,
    /// The error message for the user, with a suggested fix.
    pub text: String,
}

impl SyntaxError {
    pub(super) fn new(line: usize, text: impl Into<String>) -> Self {
        Self { line, text: text.into() }
    }
}

/// Decodes the text, removing the byte order mark and normalizing line endings to LF.
pub fn decode_text(bytes: &[u8]) -> Result<String, SyntaxError> {
    if bytes.len() > BYTES_MAX {
        return Err(SyntaxError::new(
            1,
            format!("the file is {} bytes, but the maximum is 4 MiB", bytes.len()),
        ));
    }
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => decode_utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => decode_utf16(rest, u16::from_be_bytes)?,
        _ => match std::str::from_utf8(bytes) {
            Ok(text) => text.strip_prefix('\u{feff}').unwrap_or(text).to_owned(),
            Err(error) => {
                let before = &bytes[..error.valid_up_to()];
                let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
                return Err(SyntaxError::new(line, NOT_UTF8));
            }
        },
    };
    if let Some(offset) = text.find('\0') {
        let line = 1 + text[..offset].matches('\n').count();
        return Err(SyntaxError::new(
            line,
            "the file contains a NUL byte; it is binary, or UTF-16 without a byte order mark",
        ));
    }
    Ok(if text.contains('\r') { text.replace("\r\n", "\n").replace('\r', "\n") } else { text })
}

/// Stands for bytes of an env file that are not UTF-8. Decoded text never has this character otherwise.
pub(super) const UNDECODABLE: char = '\0';

/// Like [`decode_text`], but marks invalid UTF-8 as [`UNDECODABLE`], which is harmless in a comment. The parser skips
/// byte order marks.
pub(super) fn decode_env_file(bytes: &[u8]) -> Result<String, SyntaxError> {
    let is_utf16 = matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]);
    if is_utf16 || bytes.len() > BYTES_MAX || bytes.contains(&0) {
        return decode_text(bytes);
    }
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text += chunk.valid();
        if !chunk.invalid().is_empty() {
            text.push(UNDECODABLE);
        }
    }
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

fn decode_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, SyntaxError> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let units: Vec<u16> = pairs.iter().map(|pair| unit(*pair)).collect();
    let text = String::from_utf16(&units).ok().filter(|_| rest.is_empty());
    text.ok_or_else(|| SyntaxError::new(1, "the file is invalid UTF-16; save it as UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_means_the_same_however_it_was_saved() {
        let text = "a: é\nb: 1\n";
        let windows = text.replace('\n', "\r\n");
        let units: Vec<u16> = format!("\u{feff}{windows}").encode_utf16().collect();
        for bytes in [
            text.as_bytes().to_vec(),
            windows.as_bytes().to_vec(),
            text.replace('\n', "\r").into_bytes(),
            format!("\u{feff}{text}").into_bytes(),
            units.iter().flat_map(|unit| unit.to_le_bytes()).collect(),
            units.iter().flat_map(|unit| unit.to_be_bytes()).collect(),
        ] {
            assert_eq!(decode_text(&bytes).as_deref(), Ok(text));
        }
    }

    #[test]
    fn damaged_text_is_rejected_with_its_line() {
        let large = vec![b' '; BYTES_MAX + 1];
        for (bytes, line, message) in [
            (&b"a: 1\nb: caf\xe9\n"[..], 2, "save the file as UTF-8"),
            (b"a\0:\0", 1, "NUL byte"),
            (b"\xff\xfea\0:", 1, "invalid UTF-16"),
            (large.as_slice(), 1, "the maximum is 4 MiB"),
        ] {
            let fault = decode_text(bytes).expect_err("no text");
            assert_eq!(fault.line, line, "{fault:?}");
            assert!(fault.text.contains(message), "{fault:?}");
        }
    }
}
