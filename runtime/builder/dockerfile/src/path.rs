//! Lexical operations on paths with forward slashes.

use crate::diagnostic::quote;
use crate::limits::PATH_BYTES_MAX;

/// Go's `path.Clean`.
pub fn clean(path: &str) -> String {
    let is_absolute = path.starts_with('/');
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." if is_absolute || parts.last().is_some_and(|last| *last != "..") => _ = parts.pop(),
            _ => parts.push(part),
        }
    }
    match parts.join("/") {
        path if is_absolute => format!("/{path}"),
        path if path.is_empty() => ".".to_owned(),
        path => path,
    }
}

/// Normalizes a path relative to a root that `..` cannot escape. Returns `.` for the root itself.
pub fn relative(path: &str) -> String {
    clean(clean(&format!("/{path}")).trim_start_matches('/'))
}

pub fn absolute(directory: &str, path: &str) -> Result<String, String> {
    let path = if path.starts_with('/') { clean(path) } else { clean(&format!("/{directory}/{path}")) };
    validate(&path)?;
    Ok(path)
}

pub fn file_name(path: &str) -> &str {
    path.rsplit('/').find(|part| !part.is_empty()).unwrap_or_default()
}

pub fn validate(path: &str) -> Result<(), String> {
    if path.len() > PATH_BYTES_MAX {
        return Err(format!("the path {} is longer than {PATH_BYTES_MAX} bytes; shorten it", quote(path)));
    }
    if path.contains('\0') {
        return Err(format!("the path {} contains a NUL character; remove it", quote(path)));
    }
    Ok(())
}
