//! Recognizes and reads the compression formats of layers and archives.

use std::io::{self, BufReader, Read};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    None,
    Gzip,
    Zstd,
    /// xz or bzip2.
    Unsupported,
}

impl Compression {
    /// Detects the compression from a blob's magic bytes.
    pub fn detect(magic: &[u8]) -> Self {
        match magic {
            [0x1f, 0x8b, ..] => Self::Gzip,
            // The second pattern is a zstd skippable frame, which parallel compressors emit first.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Self::Zstd,
            [0xfd, b'7', b'z', b'X', b'Z', ..] | [b'B', b'Z', b'h', ..] => Self::Unsupported,
            _ => Self::None,
        }
    }
}

/// Chooses the decompressor by the first bytes.
pub fn decompress<'a>(blob: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut blob = BufReader::with_capacity(1 << 17, blob);
    let compression = Compression::detect(io::BufRead::fill_buf(&mut blob)?);
    Ok(match compression {
        Compression::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(blob)),
        Compression::Zstd => Box::new(zstd::Decoder::with_buffer(blob)?),
        Compression::None => Box::new(blob),
        Compression::Unsupported => {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the data is compressed with xz or bzip2; only gzip, zstd and plain tar are supported",
            ));
        }
    })
}
