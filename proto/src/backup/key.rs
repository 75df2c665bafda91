//! The encryption key of a backup. It comes from a passphrase, or from a recovery key that is printed when the backup
//! is made.

use crate::secret::{encode_base36, random_bytes};
use crate::v1 as pb;
use anyhow::{Result, ensure};
use argon2::{Algorithm, Argon2, Params, Version};
use ring::hmac;
use std::fmt;
use std::str::FromStr;

const PREFIX: &str = "RSWKEY-1-";
/// The length of a 256-bit key in base 36.
const KEY_CHARS: usize = 50;

/// The Argon2id cost parameters: RFC 9106's second recommended option.
const ARGON2_COST: pb::Argon2id =
    pb::Argon2id { salt: bytes::Bytes::new(), memory_kib: 64 << 10, passes: 3, lanes: 4 };
/// The highest Argon2id memory cost accepted from a backup file, in KiB.
const MEMORY_KIB_MAX: u32 = 1 << 20;
const PASSES_MAX: u32 = 64;
const LANES_MAX: u32 = 64;

/// The 256-bit master key from which a backup's keys are derived. Its text form is the recovery key.
#[derive(Clone, PartialEq, Eq)]
pub struct BackupKey([u8; 32]);

/// The error for a string that is not a recovery key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this is not a recovery key: expected {PREFIX} and {KEY_CHARS} characters, as `rswarm backup` printed it"
)]
pub struct ParseKeyError;

impl BackupKey {
    /// A new random key.
    pub fn generate() -> Self {
        Self(random_bytes())
    }

    /// The key with these 32 bytes.
    ///
    /// # Errors
    /// If the length is wrong.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self> {
        ensure!(bytes.len() == 32, "a backup key must have 32 bytes, not {}", bytes.len());
        let mut key = [0; 32];
        key.copy_from_slice(bytes);
        Ok(Self(key))
    }

    /// The key's bytes.
    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Derives a key from a passphrase with a new salt.
    ///
    /// # Errors
    /// If the passphrase is empty.
    pub fn from_new_passphrase(passphrase: &[u8]) -> Result<(Self, pb::Argon2id)> {
        let kdf = pb::Argon2id { salt: random_bytes::<16>().to_vec().into(), ..ARGON2_COST };
        Ok((Self::from_passphrase(passphrase, &kdf)?, kdf))
    }

    /// Derives a key from a passphrase, using the Argon2id parameters from a backup file. This is deliberately slow.
    ///
    /// # Errors
    /// If the passphrase is empty, or the parameters are invalid or cost too much.
    pub fn from_passphrase(passphrase: &[u8], kdf: &pb::Argon2id) -> Result<Self> {
        ensure!(!passphrase.is_empty(), "the passphrase is empty");
        ensure!(
            kdf.memory_kib <= MEMORY_KIB_MAX && kdf.passes <= PASSES_MAX && kdf.lanes <= LANES_MAX,
            "the backup requires {} KiB of memory, {} passes and {} lanes for key derivation, which is more than \
             any version of rswarm uses",
            kdf.memory_kib,
            kdf.passes,
            kdf.lanes
        );
        let to_error = |error: argon2::Error| anyhow::anyhow!("the passphrase cannot be used: {error}");
        let params = Params::new(kdf.memory_kib, kdf.passes, kdf.lanes, Some(32)).map_err(to_error)?;
        let mut key = [0; 32];
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into(passphrase, &kdf.salt, &mut key)
            .map_err(to_error)?;
        Ok(Self(key))
    }

    /// Derives a separate key for one purpose.
    pub(super) fn derive(&self, purpose: &[&[u8]]) -> [u8; 32] {
        let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, &self.0));
        purpose.iter().for_each(|part| context.update(part));
        let mut derived = [0; 32];
        derived.copy_from_slice(context.sign().as_ref());
        derived
    }
}

impl fmt::Display for BackupKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}", encode_base36(&self.0, KEY_CHARS))
    }
}

impl fmt::Debug for BackupKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}…")
    }
}

impl FromStr for BackupKey {
    type Err = ParseKeyError;

    fn from_str(text: &str) -> Result<Self, ParseKeyError> {
        let digits = text
            .trim()
            .strip_prefix(PREFIX)
            .filter(|digits| digits.len() == KEY_CHARS)
            .ok_or(ParseKeyError)?;
        let mut key = [0u8; 32];
        for digit in digits.bytes() {
            let digit = match digit {
                b'0'..=b'9' => digit - b'0',
                b'a'..=b'z' => digit - b'a' + 10,
                _ => return Err(ParseKeyError),
            };
            let mut carry = u32::from(digit);
            for byte in key.iter_mut().rev() {
                carry += u32::from(*byte) * 36;
                *byte = (carry & 0xff) as u8;
                carry >>= 8;
            }
            if carry != 0 {
                return Err(ParseKeyError);
            }
        }
        Ok(Self(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovery_key_survives_being_printed_and_typed() {
        for key in [BackupKey([0; 32]), BackupKey([0xff; 32]), BackupKey::generate()] {
            assert_eq!(format!(" {key}\n").parse(), Ok(key.clone()));
            assert!(!format!("{key:?}").contains(&key.to_string()[PREFIX.len()..]), "it is not logged");
        }
    }

    #[test]
    fn an_invalid_recovery_key_is_rejected() {
        let good = BackupKey([7; 32]).to_string();
        let large = format!("{PREFIX}{}", "z".repeat(KEY_CHARS));
        for bad in ["", &good[1..], &good[..good.len() - 1], &good.to_uppercase(), &large] {
            assert_eq!(bad.parse::<BackupKey>(), Err(ParseKeyError), "{bad}");
        }
    }

    #[test]
    fn a_passphrase_gives_the_same_key_with_the_same_salt_only() {
        let (key, kdf) = BackupKey::from_new_passphrase(b"a long walk").unwrap();
        assert_eq!(BackupKey::from_passphrase(b"a long walk", &kdf).unwrap(), key);
        assert_ne!(BackupKey::from_passphrase(b"a long talk", &kdf).unwrap(), key);
        assert_ne!(BackupKey::from_new_passphrase(b"a long walk").unwrap().0, key);
        BackupKey::from_passphrase(b"", &kdf).expect_err("it is empty");
    }

    #[test]
    fn key_derivation_memory_is_bounded() {
        for greedy in [
            pb::Argon2id { memory_kib: u32::MAX, ..ARGON2_COST },
            pb::Argon2id { passes: u32::MAX, ..ARGON2_COST },
            pb::Argon2id { lanes: 1 << 20, ..ARGON2_COST },
            pb::Argon2id { memory_kib: 0, passes: 0, lanes: 0, ..ARGON2_COST },
        ] {
            BackupKey::from_passphrase(b"x", &pb::Argon2id { salt: vec![1; 16].into(), ..greedy })
                .expect_err("it costs too much, or nothing");
        }
    }
}
