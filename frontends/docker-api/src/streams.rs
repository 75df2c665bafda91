//! Process output in Docker's stream format: raw if the process has a TTY, and otherwise multiplexed into frames that
//! identify the stream.

use bytes::{BufMut, Bytes, BytesMut};

/// Stream IDs in a frame header. Clients treat text on the system error stream as the error that ended the output.
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
pub(crate) const SYSTEM_ERROR: u8 = 3;

/// The content type of an output stream.
pub(crate) fn content_type(tty: bool, version: (u32, u32)) -> &'static str {
    if tty || version < (1, 42) {
        "application/vnd.docker.raw-stream"
    } else {
        "application/vnd.docker.multiplexed-stream"
    }
}

/// Frames a chunk of stdout or stderr.
pub(crate) fn frame_output(tty: bool, stderr: bool, bytes: &[u8]) -> Bytes {
    frame(tty, if stderr { STDERR } else { STDOUT }, bytes)
}

/// Frames a chunk of the given stream.
pub(crate) fn frame(tty: bool, stream: u8, bytes: &[u8]) -> Bytes {
    if tty {
        return Bytes::copy_from_slice(bytes);
    }
    let mut framed = BytesMut::with_capacity(bytes.len() + 8);
    framed.put_slice(&[stream, 0, 0, 0]);
    framed.put_u32(u32::try_from(bytes.len()).unwrap_or(u32::MAX));
    framed.put_slice(bytes);
    framed.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_names_its_stream_and_its_length() {
        assert_eq!(frame_output(false, true, b"ab").as_ref(), b"\x02\0\0\0\0\0\0\x02ab");
        assert_eq!(frame_output(true, true, b"ab").as_ref(), b"ab");
        assert_eq!(content_type(false, (1, 41)), content_type(true, (1, 52)));
    }
}
