//! Files of a container, which `docker cp` reads and writes as tar archives.

use crate::containers::Containers;
use crate::task_stream::{TaskStream, input};
use crate::{Api, Call, Failure, Reply, pb};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::{Bytes, BytesMut};
use http::{HeaderName, HeaderValue, Method, StatusCode};
use rswarm_formats::short::format_rfc3339;
use rswarm_proto::v1::enter_input::What as Input;
use rswarm_proto::v1::enter_open::StreamKind as Kind;
use rswarm_proto::v1::enter_output::What as Output;
use serde_json::{Value as Json, json};
use std::io;
use tokio::sync::mpsc;

/// The response header with the requested file's metadata, as base64-encoded JSON.
const STAT_HEADER: &str = "x-docker-container-path-stat";
/// The size of a tar archive's blocks.
const TAR_BLOCK_SIZE: usize = 512;
/// The size limit for tar metadata, such as a long name, that precedes the first file's header.
const PREAMBLE_BYTES_MAX: usize = 1 << 20;
/// The number of chunks buffered for a slow client.
const CHANNEL_CAPACITY: usize = 16;

/// Sends the files at a path as a tar archive. For `HEAD`, sends only the metadata of the path itself.
pub(crate) async fn read(api: &Api, call: &Call, name: &str) -> Result<Reply, Failure> {
    let path = path(call)?;
    let contents = path.ends_with("/.");
    let copy = pb::CopyStream { path: path.clone(), follow: contents, contents, ..Default::default() };
    let mut stream = open(api, name, copy).await?;
    let mut leading_bytes = BytesMut::new();
    let stat = loop {
        if let Some(stat) = stat_first_entry(&path, &leading_bytes) {
            break stat;
        }
        match stream.next().await? {
            Some(Output::Stdout(bytes)) if leading_bytes.len() < PREAMBLE_BYTES_MAX => {
                leading_bytes.extend_from_slice(&bytes)
            }
            Some(Output::Failed(failed)) => return Err(path_not_found_error(&path, name, &failed.message)),
            _ => return Err(path_not_found_error(&path, name, "the node sent no archive")),
        }
    };
    let stat = HeaderValue::try_from(BASE64_STANDARD.encode(stat.to_string()))
        .map_err(|error| Failure::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    if call.method == Method::HEAD {
        return Ok(Reply::empty(StatusCode::OK).header(HeaderName::from_static(STAT_HEADER), stat));
    }
    let (sender, receiver) = mpsc::channel(CHANNEL_CAPACITY);
    tokio::spawn(send(leading_bytes.freeze(), stream, sender));
    Ok(Reply::stream("application/x-tar", receiver).header(HeaderName::from_static(STAT_HEADER), stat))
}

async fn send(leading_bytes: Bytes, mut stream: TaskStream, sender: mpsc::Sender<io::Result<Bytes>>) {
    let mut chunk = Ok(leading_bytes);
    loop {
        let failed = chunk.is_err();
        if sender.send(chunk).await.is_err() || failed {
            return;
        }
        let next = tokio::select! {
            () = sender.closed() => return,
            next = stream.next() => next,
        };
        chunk = match next {
            Ok(Some(Output::Stdout(bytes))) => Ok(bytes),
            Ok(Some(Output::ExitCode(0)) | None) => return,
            Ok(Some(Output::Failed(failed))) => Err(io::Error::other(failed.message)),
            Ok(Some(_)) => Err(io::Error::other("the archive was truncated")),
            Err(failure) => Err(io::Error::other(failure.message)),
        };
    }
}

/// Unpacks an archive into a directory.
pub(crate) async fn write(api: &Api, call: &mut Call, name: &str) -> Result<Reply, Failure> {
    let copy = pb::CopyStream {
        path: path(call)?,
        into: true,
        follow: true,
        archive: call.query_flag("copyUIDGID"),
        replace: !call.query_flag("noOverwriteDirNonDir"),
        ..Default::default()
    };
    let mut stream = open(api, name, copy).await?;
    let sender = stream.input();
    let mut body = call.body().ok_or_else(|| Failure::invalid("the request body must be a tar archive"))?;
    while let Some(bytes) = body.next().await? {
        // The node stops reading a corrupt archive; its error is read below.
        if sender.send(input(Input::Data(bytes))).await.is_err() {
            break;
        }
    }
    let _ = sender.send(input(Input::End(true))).await;
    match stream.next().await? {
        Some(Output::ExitCode(0)) => Ok(Reply::empty(StatusCode::OK)),
        Some(Output::Failed(failed)) => Err(Failure::invalid(failed.message)),
        _ => Err(Failure::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "the stream to the container closed unexpectedly",
        )),
    }
}

async fn open(api: &Api, name: &str, copy: pb::CopyStream) -> Result<TaskStream, Failure> {
    let mut client = api.client();
    let task = Containers::fetch(&mut client).await?.find(name)?.state.task.clone();
    TaskStream::open(api, &mut client, task, Kind::Copy(copy), false).await
}

fn path_not_found_error(path: &str, name: &str, reason: &str) -> Failure {
    let message = format!("Could not find the file {path} in container {name}: {reason}");
    Failure::new(StatusCode::NOT_FOUND, message)
}

/// The requested path, made absolute.
fn path(call: &Call) -> Result<String, Failure> {
    match call.query("path") {
        "" => Err(Failure::invalid("bad parameter: path cannot be empty")),
        path => Ok(format!("/{}", path.trim_start_matches('/'))),
    }
}

/// The metadata of the first file in an archive that starts with `leading_bytes`; `None` if more bytes are needed.
fn stat_first_entry(path: &str, leading_bytes: &[u8]) -> Option<Json> {
    let mut rest = leading_bytes;
    loop {
        let (header, after_header) = rest.split_at_checked(TAR_BLOCK_SIZE)?;
        let text = |from: usize, to: usize| {
            let field = &header[from..to];
            let end = field.iter().position(|byte| *byte == 0).unwrap_or(field.len());
            String::from_utf8_lossy(&field[..end]).into_owned()
        };
        let size = parse_tar_number(&header[124..136]);
        let kind = header[156];
        // Long names and extended attributes precede the file's own header.
        if matches!(kind, b'x' | b'g' | b'L' | b'K') {
            let size = usize::try_from(size).ok()?.checked_next_multiple_of(TAR_BLOCK_SIZE)?;
            rest = after_header.get(size..)?;
            continue;
        }
        let name = path.trim_end_matches("/.").trim_end_matches('/').rsplit('/').next();
        return Some(json!({
            "name": name.filter(|name| !name.is_empty()).unwrap_or("/"),
            "size": size,
            "mode": go_file_mode(parse_tar_number(&header[100..108]), kind),
            "mtime": format_rfc3339(parse_tar_number(&header[136..148]).saturating_mul(1_000_000_000)),
            "linkTarget": if kind == b'2' { text(157, 257) } else { String::new() },
        }));
    }
}

/// Parses a numeric tar header field: octal, or base-256 if the high bit is set.
fn parse_tar_number(field: &[u8]) -> u64 {
    if field.first().is_some_and(|first| first & 0x80 != 0) {
        return field.iter().skip(1).fold(0, |sum, byte| (sum << 8) | u64::from(*byte));
    }
    let digits = field.iter().filter(|byte| (b'0'..=b'7').contains(byte));
    digits.fold(0, |sum, digit| (sum << 3) | u64::from(*digit - b'0'))
}

/// A file mode in Go's `os.FileMode` format, which Docker clients use to detect directories and symlinks.
fn go_file_mode(bits: u64, kind: u8) -> u64 {
    let kind: u64 = match kind {
        b'2' => 1 << 27,
        b'3' => (1 << 26) | (1 << 21),
        b'4' => 1 << 26,
        b'5' => 1 << 31,
        b'6' => 1 << 25,
        _ => 0,
    };
    let special_bits: [(u64, u64); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];
    let special_bits: u64 =
        special_bits.iter().filter(|(bit, _)| bits & bit != 0).map(|(_, rendered)| rendered).sum();
    (bits & 0o777) | special_bits | kind
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The header of a file in a tar archive.
    fn header(kind: u8, mode: &str, size: &str, link: &str) -> Vec<u8> {
        let mut header = vec![0; TAR_BLOCK_SIZE];
        for (at, text) in [(100, mode), (124, size), (136, "15300151233"), (157, link)] {
            header[at..at + text.len()].copy_from_slice(text.as_bytes());
        }
        header[156] = kind;
        header
    }

    #[test]
    fn the_first_entry_is_found_after_extended_headers() {
        let mut archive = header(b'x', "", "00000000010", "");
        archive.extend([0; TAR_BLOCK_SIZE]);
        assert_eq!(stat_first_entry("/etc", &archive), None);
        archive.extend(header(b'5', "0001777", "00000000000", ""));
        let report = stat_first_entry("/etc/", &archive).expect("it is whole");
        assert_eq!(
            (&report["name"], &report["mode"]),
            (&json!("etc"), &json!((1_u64 << 31) | (1 << 20) | 0o777))
        );
        assert_eq!(report["mtime"], "2026-11-20T23:07:07Z");
    }

    #[test]
    fn a_link_names_its_target() {
        let report = stat_first_entry("/a/b", &header(b'2', "0000777", "0", "c")).expect("it is whole");
        assert_eq!((&report["name"], &report["linkTarget"]), (&json!("b"), &json!("c")));
        assert_eq!(report["mode"], (1_u64 << 27) | 0o777);
        assert_eq!(
            stat_first_entry("/", &header(b'0', "0000644", "17", "")).expect("it is whole")["size"],
            15
        );
    }
}
