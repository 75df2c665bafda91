//! How IDs, byte strings and times are written in restic's JSON documents.

use crate::error::{Error, Result};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use jiff::Timestamp;
use ring::digest::{SHA256, digest};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::{fmt, io};

/// The SHA-256 hash that names a file or a blob.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Id(pub [u8; 32]);

impl Id {
    pub fn of(bytes: &[u8]) -> Self {
        let mut id = [0; 32];
        id.copy_from_slice(digest(&SHA256, bytes).as_ref());
        Self(id)
    }

    pub fn parse(text: &str) -> Option<Self> {
        let digits: &[u8; 64] = text.as_bytes().try_into().ok()?;
        let mut id = [0; 32];
        for (position, digit) in digits.iter().enumerate() {
            let value = char::from(*digit).to_digit(16).filter(|_| !digit.is_ascii_uppercase())?;
            id[position / 2] = id[position / 2] << 4 | value as u8;
        }
        Some(Self(id))
    }

    pub fn truncate(self) -> u64 {
        u64::from_le_bytes(std::array::from_fn(|position| self.0[position]))
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.as_chunks().0.iter().try_for_each(|half| write!(f, "{:032x}", u128::from_be_bytes(*half)))
    }
}

/// A byte string that is serialized as Base64.
#[derive(Clone, Default)]
pub struct Base64(pub Vec<u8>);

impl Base64 {
    pub fn parse(text: &str) -> Option<Self> {
        BASE64_STANDARD.decode(text).ok().map(Self)
    }
}

impl fmt::Display for Base64 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64_STANDARD.encode(&self.0))
    }
}

/// A time in RFC 3339 format.
#[derive(Clone, Copy, Default)]
pub struct Time(pub Timestamp);

impl Time {
    pub fn now() -> Self {
        Self(Timestamp::now())
    }

    /// Clamps to the years 1 to 9999, which the format can express.
    pub fn from_unix((seconds, nanoseconds): (i64, u32)) -> Self {
        let seconds = seconds.clamp(-62_135_596_800, Timestamp::MAX.as_second() - 1);
        Self(Timestamp::new(seconds, nanoseconds.min(999_999_999).cast_signed()).unwrap_or_default())
    }

    pub fn to_unix(self) -> (i64, u32) {
        let nanoseconds = self.0.as_nanosecond();
        (nanoseconds.div_euclid(1_000_000_000) as i64, nanoseconds.rem_euclid(1_000_000_000) as u32)
    }

    pub fn parse(text: &str) -> Option<Self> {
        text.parse().ok().map(Self)
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

macro_rules! serde_as_string {
    ($($name:ident),*) => {$(
        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = String::deserialize(deserializer)?;
                Self::parse(&text).ok_or_else(|| D::Error::custom(concat!("invalid ", stringify!($name))))
            }
        }
    )*};
}
serde_as_string!(Id, Base64, Time);

/// Accepts `null`, which Go writes for an empty slice.
pub fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(input: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(input)?.unwrap_or_default())
}

pub fn to_json(value: &impl Serialize) -> Result<Vec<u8>> {
    Ok(serde_json::to_vec(value).map_err(io::Error::other)?)
}

pub fn from_json<T: DeserializeOwned>(name: &str, json: &[u8]) -> Result<T> {
    serde_json::from_slice(json).map_err(|error| Error::damaged(format!("{name} is invalid ({error})")))
}

/// Escapes a file name like the inside of a Go string literal.
pub fn quote(name: &[u8]) -> String {
    let mut quoted = String::new();
    for chunk in name.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '"' | '\\' | '\n' | '\r' | '\t' => quoted.extend(character.escape_default()),
                _ => quoted.push(character),
            }
        }
        quoted.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    quoted
}

/// Reverses [`quote`] and Go's `strconv.Quote`.
pub fn unquote(mut quoted: &str) -> Option<Vec<u8>> {
    let mut name = Vec::new();
    while let Some((literal, rest)) = quoted.split_once('\\') {
        name.extend(literal.as_bytes());
        let (escape, rest) = rest.split_at_checked(1)?;
        let digit_count = match escape {
            "x" => 2,
            "u" => 4,
            "U" => 8,
            _ => 0,
        };
        let (digits, rest) = rest.split_at_checked(digit_count)?;
        match digit_count {
            0 => name.push(b"\x07\x08\x0c\n\r\t\x0b\\\""["abfnrtv\\\"".find(escape)?]),
            2 => name.push(u8::from_str_radix(digits, 16).ok()?),
            _ => name.extend(char::from_u32(u32::from_str_radix(digits, 16).ok()?)?.to_string().bytes()),
        }
        quoted = rest;
    }
    name.extend(quoted.as_bytes());
    Some(name)
}
