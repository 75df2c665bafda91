//! The SPDY/3.1 frames that port forwarding uses. Kubernetes clients implement no flow control.

use super::spdy_dictionary;
use bytes::{Buf as _, Bytes, BytesMut};
use flate2::{Decompress, FlushDecompress};
use std::collections::BTreeMap;

const FRAME_BYTES_MAX: usize = 256 << 10;
const HEADER_BYTES_MAX: usize = 4 << 10;
/// The first four bytes of control frames, with the version.
const SYN_STREAM: u32 = 0x8003_0001;
const SYN_REPLY: u32 = 0x8003_0002;
const RST_STREAM: u32 = 0x8003_0003;
const PING: u32 = 0x8003_0006;
const FLAG_FIN: u8 = 1;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Frame {
    Open { stream: u32, headers: BTreeMap<String, String> },
    Data { stream: u32, bytes: Bytes, is_last: bool },
    Reset { stream: u32 },
    Ping(Bytes),
    Other,
}

/// A frame is invalid or too long.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ProtocolError;

/// The state of one connection. In each direction, all header blocks form one zlib stream.
pub(super) struct Codec {
    pub input: BytesMut,
    inflater: Decompress,
    has_replied: bool,
}

impl Codec {
    pub fn new() -> Self {
        Self { input: BytesMut::new(), inflater: Decompress::new(true), has_replied: false }
    }

    /// Takes the next frame from the input, if it is complete.
    pub fn decode(&mut self) -> Result<Option<Frame>, ProtocolError> {
        let Some(mut header) = self.input.get(..8) else { return Ok(None) };
        let kind = header.get_u32();
        let flags = header.get_u8();
        let length = header.get_uint(3) as usize;
        if length > FRAME_BYTES_MAX {
            return Err(ProtocolError);
        }
        if self.input.len() < 8 + length {
            return Ok(None);
        }
        let mut body = self.input.split_to(8 + length).freeze().slice(8..);
        Ok(Some(match kind {
            stream @ ..0x8000_0000 => Frame::Data { stream, bytes: body, is_last: flags & FLAG_FIN != 0 },
            SYN_STREAM if length >= 10 => {
                let headers = self.decode_headers(&body[10..]).ok_or(ProtocolError)?;
                Frame::Open { stream: body.get_u32() & 0x7fff_ffff, headers }
            }
            RST_STREAM if length == 8 => Frame::Reset { stream: body.get_u32() },
            PING if length == 4 => Frame::Ping(body),
            _ => Frame::Other,
        }))
    }

    /// Encodes a `SYN_REPLY` frame without headers, which accepts a stream.
    pub fn encode_reply(&mut self, stream: u32) -> Vec<u8> {
        /// An empty header list in DEFLATE: a stored block with a header count of zero, then the empty block of a sync
        /// flush (RFC 1951, section 3.2.4).
        const NO_HEADERS: &[u8] = b"\0\x04\0\xfb\xff\0\0\0\0\0\0\0\xff\xff";
        let zlib_header: &[u8] =
            if std::mem::replace(&mut self.has_replied, true) { b"" } else { b"\x78\x01" };
        encode(SYN_REPLY, 0, &[&stream.to_be_bytes(), zlib_header, NO_HEADERS].concat())
    }

    fn decode_headers(&mut self, block: &[u8]) -> Option<BTreeMap<String, String>> {
        let mut decompressed = Vec::with_capacity(HEADER_BYTES_MAX);
        if let Err(error) = self.inflater.decompress_vec(block, &mut decompressed, FlushDecompress::Sync) {
            error.needs_dictionary()?;
            self.inflater.set_dictionary(&spdy_dictionary::build()).ok()?;
            // Skip the 6 bytes that the first attempt consumed: the zlib header and the dictionary's checksum.
            self.inflater.decompress_vec(block.get(6..)?, &mut decompressed, FlushDecompress::Sync).ok()?;
        }
        let mut rest = &decompressed[..];
        let count = rest.try_get_u32().ok()?;
        let mut read_text = || {
            let length = rest.try_get_u32().ok()? as usize;
            String::from_utf8(rest.split_off(..length)?.to_vec()).ok()
        };
        (0..count).map(|_| Some((read_text()?, read_text()?))).collect()
    }
}

pub(super) fn encode_data(stream: u32, bytes: &[u8], is_last: bool) -> Vec<u8> {
    encode(stream, if is_last { FLAG_FIN } else { 0 }, bytes)
}

/// Rejects a stream with `REFUSED_STREAM`.
pub(super) fn encode_reset(stream: u32) -> Vec<u8> {
    encode(RST_STREAM, 0, &[stream, 3].map(u32::to_be_bytes).concat())
}

pub(super) fn encode_ping(id: &[u8]) -> Vec<u8> {
    encode(PING, 0, id)
}

fn encode(kind: u32, flags: u8, body: &[u8]) -> Vec<u8> {
    [&kind.to_be_bytes()[..], &[flags], &(body.len() as u32).to_be_bytes()[1..], body].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::{Compress, Compression, FlushCompress};

    #[test]
    fn header_blocks_share_one_compression_context() {
        let mut codec = Codec::new();
        let mut deflater = Compress::new(Compression::best(), true);
        assert_eq!(deflater.set_dictionary(&spdy_dictionary::build()).ok(), Some(0xe3c6_a7c2));
        for stream in [1_u32, 3] {
            let mut body = Vec::with_capacity(256);
            body.extend(stream.to_be_bytes().into_iter().chain([0; 6]));
            deflater
                .compress_vec(b"\0\0\0\x01\0\0\0\x04port\0\0\0\x0280", &mut body, FlushCompress::Sync)
                .expect("it fits");
            for byte in encode(SYN_STREAM, 0, &body) {
                assert_eq!(codec.decode(), Ok(None));
                codec.input.extend([byte]);
            }
            assert_eq!(
                codec.decode(),
                Ok(Some(Frame::Open { stream, headers: [("port".into(), "80".into())].into() }))
            );
        }
        codec.input.extend([0xff_u8; 8]);
        assert_eq!(codec.decode(), Err(ProtocolError));
    }
}
