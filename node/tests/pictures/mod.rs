//! PNG files with a palette, which have a third of the bytes of those that a browser makes.

use flate2::read::ZlibDecoder;
use flate2::write::ZlibEncoder;
use flate2::{Compression, Crc};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};

const MAGIC: &[u8] = b"\x89PNG\r\n\x1a\n";
/// The most colours of a palette.
const COLOURS_MAX: usize = 256;

type Colour = [u8; 3];

/// The same picture with its most frequent colours only. All others become the nearest of these.
pub fn with_palette(png: &[u8]) -> Vec<u8> {
    let (width, pixels) = read(png);
    let mut counts: BTreeMap<Colour, usize> = BTreeMap::new();
    for pixel in &pixels {
        *counts.entry(*pixel).or_default() += 1;
    }
    let mut palette: Vec<Colour> = counts.keys().copied().collect();
    palette.sort_by_key(|colour| Reverse(counts[colour]));
    palette.truncate(COLOURS_MAX);
    let places: BTreeMap<Colour, u8> =
        counts.keys().map(|colour| (*colour, nearest(*colour, &palette))).collect();
    let mut rows = Vec::new();
    for row in pixels.chunks(width) {
        // The row has no filter.
        rows.push(0);
        rows.extend(row.iter().map(|pixel| places[pixel]));
    }
    let size = |count: usize| u32::try_from(count).expect("a picture is small").to_be_bytes();
    // Eight bits a pixel, which are places in a palette.
    let head = [&size(width)[..], &size(pixels.len() / width), &[8, 3, 0, 0, 0]].concat();
    let mut packed = ZlibEncoder::new(Vec::new(), Compression::best());
    packed.write_all(&rows).expect("memory takes everything");
    let packed = packed.finish().expect("memory takes everything");
    file(&[(b"IHDR", &head), (b"PLTE", palette.as_flattened()), (b"IDAT", &packed), (b"IEND", &[])])
}

/// A file of these parts.
fn file(parts: &[(&[u8; 4], &[u8])]) -> Vec<u8> {
    let mut file = MAGIC.to_vec();
    for (kind, content) in parts {
        let mut sum = Crc::new();
        sum.update(kind.as_slice());
        sum.update(content);
        file.extend(u32::try_from(content.len()).expect("a part is small").to_be_bytes());
        file.extend_from_slice(kind.as_slice());
        file.extend_from_slice(content);
        file.extend(sum.sum().to_be_bytes());
    }
    file
}

/// The place of the most similar colour.
fn nearest(colour: Colour, palette: &[Colour]) -> u8 {
    let distance = |known: &Colour| -> u32 {
        colour.iter().zip(known).map(|(one, other)| u32::from(one.abs_diff(*other)).pow(2)).sum()
    };
    let places = (0..=u8::MAX).zip(palette);
    places.min_by_key(|(_, known)| distance(known)).expect("a picture has a colour").0
}

/// The width and the pixels of a picture that has eight bits a channel.
fn read(png: &[u8]) -> (usize, Vec<Colour>) {
    let mut rest = png.strip_prefix(MAGIC).expect("a PNG file");
    let (mut head, mut packed): (&[u8], Vec<u8>) = (&[], Vec::new());
    while let Some((length, part)) = rest.split_first_chunk::<4>() {
        let end = 4 + u32::from_be_bytes(*length) as usize;
        match &part[..4] {
            b"IHDR" => head = &part[4..end],
            b"IDAT" => packed.extend_from_slice(&part[4..end]),
            _ => {}
        }
        // A sum follows.
        rest = &part[end + 4..];
    }
    let (width, form) = (head.first_chunk::<4>().expect("a width"), &head[8..]);
    let width = u32::from_be_bytes(*width) as usize;
    let channels = match form {
        [8, 2, 0, 0, 0] => 3,
        [8, 6, 0, 0, 0] => 4,
        _ => panic!("a picture of an unknown form: {form:?}"),
    };
    let mut rows = Vec::new();
    ZlibDecoder::new(&packed[..]).read_to_end(&mut rows).expect("packed rows");
    let mut above = vec![0; width * channels];
    let mut pixels = Vec::new();
    for row in rows.chunks(1 + above.len()) {
        let mut bytes = row[1..].to_vec();
        for (at, up) in above.iter().enumerate() {
            let before = |of: &[u8]| at.checked_sub(channels).map_or(0, |at| of[at]);
            let (left, corner) = (before(&bytes), before(&above));
            let guess = match row[0] {
                0 => 0,
                1 => left,
                2 => *up,
                3 => u8::midpoint(left, *up),
                4 => similar(left, *up, corner),
                filter => panic!("an unknown filter: {filter}"),
            };
            bytes[at] = bytes[at].wrapping_add(guess);
        }
        pixels.extend(bytes.chunks(channels).map(|pixel| [pixel[0], pixel[1], pixel[2]]));
        above = bytes;
    }
    (width, pixels)
}

/// PNG's Paeth predictor: the adjacent pixel that is closest to a linear extrapolation.
fn similar(left: u8, up: u8, corner: u8) -> u8 {
    let wanted = i16::from(left) + i16::from(up) - i16::from(corner);
    let distance = |of: &u8| wanted.abs_diff(i16::from(*of));
    // Among equals, the first counts.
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
    let mut packed = ZlibEncoder::new(Vec::new(), Compression::fast());
    packed.write_all(rows.as_flattened()).expect("memory takes everything");
    let packed = packed.finish().expect("memory takes everything");
    let head = [0, 0, 0, 2, 0, 0, 0, 5, 8, 2, 0, 0, 0];
    let picture = file(&[(b"IHDR", &head), (b"IDAT", &packed), (b"IEND", &[])]);
    assert_eq!(read(&picture), (2, [[10, 20, 30], [40, 50, 60]].repeat(5)));
    let palette = [&b"PLTE"[..], &[10, 20, 30, 40, 50, 60]].concat();
    assert!(with_palette(&picture).windows(palette.len()).any(|part| part == palette));
}
