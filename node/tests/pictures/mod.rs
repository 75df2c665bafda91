//! Converts screenshots to indexed-color PNGs, which are a third of the size.

use flate2::read::ZlibDecoder;
use flate2::write::ZlibEncoder;
use flate2::{Compression, Crc};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};

const MAGIC: &[u8] = b"\x89PNG\r\n\x1a\n";
/// The maximum number of colors in a palette.
const COLORS_MAX: usize = 256;

type Color = [u8; 3];

/// Reduces an image to its most frequent colors, mapping all others to the nearest of these.
pub fn with_palette(png: &[u8]) -> Vec<u8> {
    let (width, pixels) = decode(png);
    let mut counts: BTreeMap<Color, usize> = BTreeMap::new();
    for pixel in &pixels {
        *counts.entry(*pixel).or_default() += 1;
    }
    let mut palette: Vec<Color> = counts.keys().copied().collect();
    palette.sort_by_key(|color| Reverse(counts[color]));
    palette.truncate(COLORS_MAX);
    let indices: BTreeMap<Color, u8> =
        counts.keys().map(|color| (*color, nearest(*color, &palette))).collect();
    let mut rows = Vec::new();
    for row in pixels.chunks(width) {
        // The row has no filter.
        rows.push(0);
        rows.extend(row.iter().map(|pixel| indices[pixel]));
    }
    let size = |count: usize| u32::try_from(count).expect("the image is small").to_be_bytes();
    // Eight bits per pixel, each a palette index.
    let header = [&size(width)[..], &size(pixels.len() / width), &[8, 3, 0, 0, 0]].concat();
    let mut compressed = ZlibEncoder::new(Vec::new(), Compression::best());
    compressed.write_all(&rows).expect("writing to memory succeeds");
    let compressed = compressed.finish().expect("writing to memory succeeds");
    encode(&[(b"IHDR", &header), (b"PLTE", palette.as_flattened()), (b"IDAT", &compressed), (b"IEND", &[])])
}

/// Assembles a PNG file from chunks.
fn encode(chunks: &[(&[u8; 4], &[u8])]) -> Vec<u8> {
    let mut file = MAGIC.to_vec();
    for (kind, content) in chunks {
        let mut crc = Crc::new();
        crc.update(kind.as_slice());
        crc.update(content);
        file.extend(u32::try_from(content.len()).expect("the chunk is small").to_be_bytes());
        file.extend_from_slice(kind.as_slice());
        file.extend_from_slice(content);
        file.extend(crc.sum().to_be_bytes());
    }
    file
}

/// The palette index of the nearest color.
fn nearest(color: Color, palette: &[Color]) -> u8 {
    let distance = |candidate: &Color| -> u32 {
        color.iter().zip(candidate).map(|(one, other)| u32::from(one.abs_diff(*other)).pow(2)).sum()
    };
    let indices = (0..=u8::MAX).zip(palette);
    indices.min_by_key(|(_, candidate)| distance(candidate)).expect("the palette is not empty").0
}

/// Decodes the width and the pixels of an image with eight bits per channel.
fn decode(png: &[u8]) -> (usize, Vec<Color>) {
    let mut rest = png.strip_prefix(MAGIC).expect("a PNG file");
    let mut header: &[u8] = &[];
    let mut compressed: Vec<u8> = Vec::new();
    while let Some((length, part)) = rest.split_first_chunk::<4>() {
        let end = 4 + u32::from_be_bytes(*length) as usize;
        match &part[..4] {
            b"IHDR" => header = &part[4..end],
            b"IDAT" => compressed.extend_from_slice(&part[4..end]),
            _ => {}
        }
        // Skip the CRC.
        rest = &part[end + 4..];
    }
    let width = header.first_chunk::<4>().expect("a width");
    let pixel_format = &header[8..];
    let width = u32::from_be_bytes(*width) as usize;
    let channels = match pixel_format {
        [8, 2, 0, 0, 0] => 3,
        [8, 6, 0, 0, 0] => 4,
        _ => panic!("unsupported pixel format: {pixel_format:?}"),
    };
    let mut rows = Vec::new();
    ZlibDecoder::new(&compressed[..]).read_to_end(&mut rows).expect("packed rows");
    let mut above = vec![0; width * channels];
    let mut pixels = Vec::new();
    for row in rows.chunks(1 + above.len()) {
        let mut bytes = row[1..].to_vec();
        for (at, up) in above.iter().enumerate() {
            let before = |of: &[u8]| at.checked_sub(channels).map_or(0, |at| of[at]);
            let left = before(&bytes);
            let corner = before(&above);
            let prediction = match row[0] {
                0 => 0,
                1 => left,
                2 => *up,
                3 => u8::midpoint(left, *up),
                4 => paeth(left, *up, corner),
                filter => panic!("an unknown filter: {filter}"),
            };
            bytes[at] = bytes[at].wrapping_add(prediction);
        }
        pixels.extend(bytes.chunks(channels).map(|pixel| [pixel[0], pixel[1], pixel[2]]));
        above = bytes;
    }
    (width, pixels)
}

/// PNG's Paeth predictor: the adjacent pixel that is closest to a linear extrapolation.
fn paeth(left: u8, up: u8, corner: u8) -> u8 {
    let wanted = i16::from(left) + i16::from(up) - i16::from(corner);
    let distance = |of: &u8| wanted.abs_diff(i16::from(*of));
    // The first wins a tie.
    [left, up, corner].into_iter().min_by_key(distance).unwrap_or_default()
}

#[test]
fn each_filter_is_undone() {
    let rows: [[u8; 7]; 5] = [
        [0, 10, 20, 30, 40, 50, 60],
        [1, 10, 20, 30, 30, 30, 30],
        [2, 0, 0, 0, 0, 0, 0],
        [3, 5, 10, 15, 15, 15, 15],
        [4, 0, 0, 0, 0, 0, 0],
    ];
    let mut compressed = ZlibEncoder::new(Vec::new(), Compression::fast());
    compressed.write_all(rows.as_flattened()).expect("writing to memory succeeds");
    let compressed = compressed.finish().expect("writing to memory succeeds");
    let header = [0, 0, 0, 2, 0, 0, 0, 5, 8, 2, 0, 0, 0];
    let image = encode(&[(b"IHDR", &header), (b"IDAT", &compressed), (b"IEND", &[])]);
    assert_eq!(decode(&image), (2, [[10, 20, 30], [40, 50, 60]].repeat(5)));
    let palette = [&b"PLTE"[..], &[10, 20, 30, 40, 50, 60]].concat();
    assert!(with_palette(&image).windows(palette.len()).any(|part| part == palette));
}
