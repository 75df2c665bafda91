//! Length-prefixed strings, as in RFC 4251, section 5.

/// Removes `N` strings from the front of `bytes`.
pub(crate) fn take<'a, const N: usize>(bytes: &mut &'a [u8]) -> Option<[&'a [u8]; N]> {
    let mut strings: [&[u8]; N] = [&[]; N];
    for string in &mut strings {
        let (length, rest) = bytes.split_first_chunk()?;
        (*string, *bytes) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    }
    Some(strings)
}

pub(crate) fn put(bytes: &mut Vec<u8>, strings: &[&[u8]]) {
    for string in strings {
        bytes.extend((string.len() as u32).to_be_bytes());
        bytes.extend_from_slice(string);
    }
}
