//! The maps of sparse files, in the four formats of GNU tar: its old headers, and versions 0.0, 0.1 and 1.0 for PAX.

use super::{BLOCK_SIZE, PaxRecords, invalid_data, parse_number};
use std::io::{self, Read};
use std::ops::Range;

/// Version 0.0 repeats these two records for each extent.
pub(super) const REPEATED_KEYS: [&[u8]; 2] = [b"GNU.sparse.offset", b"GNU.sparse.numbytes"];
const MAP_KEY: &[u8] = b"GNU.sparse.map";
/// The maximum number of extents of a sparse file.
const EXTENTS_MAX: usize = 1 << 22;
const DIGITS_MAX: usize = 20;

/// Where the data of a sparse file belongs.
#[derive(Debug)]
pub struct SparseMap {
    /// The file's size, with its holes.
    pub size: u64,
    /// The ranges that the entry's data fills, in order.
    pub extents: Vec<Range<u64>>,
}

impl SparseMap {
    /// Reads the pairs of offset and length in an old header, and in the blocks that continue it.
    pub(super) fn read_gnu(header: &[u8; BLOCK_SIZE], archive: &mut impl Read) -> io::Result<Self> {
        let unsigned = |field: &[u8]| u64::try_from(parse_number(field)?).map_err(|_| invalid_map());
        let mut map = Self { size: unsigned(&header[483..495])?, extents: Vec::new() };
        let mut block = *header;
        let mut pairs = 386..482;
        loop {
            for pair in block[pairs.clone()].chunks(24).take_while(|pair| pair[0] != 0) {
                map.push(unsigned(&pair[..12])?, unsigned(&pair[12..])?)?;
            }
            let is_continued = block[pairs.end] != 0;
            if !is_continued {
                return Ok(map);
            }
            archive.read_exact(&mut block)?;
            pairs = 0..504;
        }
    }

    /// Reads the map from the records, or for version 1.0 from the start of the entry's `data`.
    pub(super) fn read_pax(records: &PaxRecords, data: &mut impl Read) -> io::Result<Self> {
        let record = |key: &[u8]| records.get(key).map(Vec::as_slice);
        let size = record(b"GNU.sparse.realsize").or(record(b"GNU.sparse.size")).ok_or_else(invalid_map)?;
        let mut map = Self { size: parse_decimal(size)?, extents: Vec::new() };
        match (record(b"GNU.sparse.major"), record(MAP_KEY)) {
            (Some(b"1"), _) => map.read_lines(data)?,
            (None | Some(b"0"), Some(list)) => map.parse_list(list)?,
            _ => return Err(invalid_map()),
        }
        Ok(map)
    }

    pub(super) fn data_bytes(&self) -> u64 {
        self.extents.iter().map(|extent| extent.end - extent.start).sum()
    }

    /// Parses `OFFSET,LENGTH,OFFSET,LENGTH…`.
    fn parse_list(&mut self, list: &[u8]) -> io::Result<()> {
        let mut numbers = list.split(|byte| *byte == b',').map(parse_decimal);
        while let Some(offset) = numbers.next() {
            let length = numbers.next().ok_or_else(invalid_map)?;
            self.push(offset?, length?)?;
        }
        Ok(())
    }

    /// Reads the number of extents, and then their offsets and lengths. Each is on a line, and they fill whole blocks.
    fn read_lines(&mut self, data: &mut impl Read) -> io::Result<()> {
        let mut block = [0; BLOCK_SIZE];
        let mut position = BLOCK_SIZE;
        let mut next_number = || -> io::Result<u64> {
            let mut digits = Vec::new();
            while digits.len() <= DIGITS_MAX {
                if position == BLOCK_SIZE {
                    data.read_exact(&mut block)?;
                    position = 0;
                }
                let byte = block[position];
                position += 1;
                if byte == b'\n' {
                    return parse_decimal(&digits);
                }
                digits.push(byte);
            }
            Err(invalid_map())
        };
        for _ in 0..next_number()? {
            let offset = next_number()?;
            self.push(offset, next_number()?)?;
        }
        Ok(())
    }

    fn push(&mut self, offset: u64, length: u64) -> io::Result<()> {
        let end = offset.checked_add(length).filter(|end| *end <= self.size).ok_or_else(invalid_map)?;
        if self.extents.len() == EXTENTS_MAX || self.extents.last().is_some_and(|last| last.end > offset) {
            return Err(invalid_map());
        }
        self.extents.push(offset..end);
        Ok(())
    }
}

/// Turns the [repeated records](REPEATED_KEYS) of version 0.0 into the list of version 0.1.
pub(super) fn append_to_map(records: &mut PaxRecords, number: &[u8]) {
    let list = records.entry(MAP_KEY.to_vec()).or_default();
    if !list.is_empty() {
        list.push(b',');
    }
    list.extend(number);
}

pub(super) fn invalid_map() -> io::Error {
    invalid_data("the map of a sparse file is invalid, or has over 4 million extents")
}

fn parse_decimal(digits: &[u8]) -> io::Result<u64> {
    str::from_utf8(digits).ok().and_then(|text| text.parse().ok()).ok_or_else(invalid_map)
}
