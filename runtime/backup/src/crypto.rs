//! Encryption with AES-256-CTR and Poly1305-AES, and the key files that protect the master key with a password.

use crate::encoding::{Base64, Id, Time, from_json, to_json};
use crate::error::{Error, Result};
use aes256ctr_poly1305aes::Aes256CtrPoly1305Aes;
use aes256ctr_poly1305aes::aead::AeadInPlace as _;
use ring::hmac;
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::{Deserialize, Serialize};
use std::io;

/// The size of the nonce and the MAC around each ciphertext.
pub const OVERHEAD_BYTES: u64 = 32;
/// The maximum of scrypt's `N * r`, which needs 256 MiB.
const SCRYPT_BLOCKS_MAX: u64 = 1 << 21;
/// The maximum of scrypt's `r` and `p`.
const SCRYPT_FACTOR_MAX: u32 = 64;

/// The AES-256 key, followed by Poly1305-AES's `k` and `r`.
#[derive(Clone, PartialEq, Eq)]
pub struct Key([u8; 64]);

impl Key {
    pub fn generate() -> io::Result<Self> {
        random().map(Self)
    }

    pub fn encrypt(&self, plaintext: &[u8]) -> io::Result<Vec<u8>> {
        let nonce = random::<16>()?;
        let mut output = [&nonce, plaintext, &[0; 16]].concat();
        let (body, mac) = output[16..].split_at_mut(plaintext.len());
        let tag = self.cipher().encrypt_in_place_detached(&nonce.into(), &[], body);
        mac.copy_from_slice(&tag.map_err(|_| io::Error::other("encryption failed"))?);
        Ok(output)
    }

    pub fn decrypt(&self, ciphertext: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = ciphertext.split_first_chunk::<16>()?;
        let (body, mac) = rest.split_last_chunk::<16>()?;
        let mut body = body.to_vec();
        self.cipher().decrypt_in_place_detached(nonce.into(), &[], &mut body, mac.into()).ok()?;
        Some(body)
    }

    /// Derives a value that reveals nothing about the key.
    pub fn derive(&self, purpose: &str) -> Id {
        Id::of(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), purpose.as_bytes()).as_ref())
    }

    pub fn to_key_file(&self, password: &str) -> Result<Vec<u8>> {
        // Use OWASP's recommended scrypt parameters for 32 MiB. An empty password gets cheap ones, since no work factor
        // would protect it.
        let (n, p) = if password.is_empty() || cfg!(test) { (16, 1) } else { (1 << 15, 3) };
        let mut file = KeyFile {
            created: Time::now(),
            username: "rswarm".to_owned(),
            kdf: "scrypt".to_owned(),
            n,
            r: 8,
            p,
            salt: Base64(random::<64>()?.into()),
            data: Base64::default(),
        };
        let [encrypt, k, r] = [0..32, 32..48, 48..64].map(|range| Base64(self.0[range].into()));
        let master = to_json(&MasterKey { encrypt, mac: MacKey { k, r } })?;
        file.data = Base64(file.user_key(password)?.encrypt(&master)?);
        to_json(&file)
    }

    pub fn from_key_file(json: &[u8], password: &str) -> Result<Self> {
        let file: KeyFile = from_json("a key file", json)?;
        let master = file.user_key(password)?.decrypt(&file.data.0).ok_or(Error::WrongPassword)?;
        // Discard the parse error, because it could quote the key.
        let master = serde_json::from_slice::<MasterKey>(&master).ok();
        let bytes = master.and_then(|key| [key.encrypt.0, key.mac.k.0, key.mac.r.0].concat().try_into().ok());
        bytes.map(Self).ok_or_else(|| Error::damaged("the master key is invalid"))
    }

    fn cipher(&self) -> Aes256CtrPoly1305Aes {
        Aes256CtrPoly1305Aes::new(self.0.as_slice().into())
    }
}

pub fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| io::Error::other("the system's random number generator failed"))?;
    Ok(bytes)
}

#[derive(Serialize, Deserialize)]
struct KeyFile {
    #[serde(skip_deserializing)]
    created: Time,
    #[serde(skip_deserializing)]
    username: String,
    kdf: String,
    #[serde(rename = "N")]
    n: u32,
    r: u32,
    p: u32,
    salt: Base64,
    data: Base64,
}

impl KeyFile {
    fn user_key(&self, password: &str) -> Result<Key> {
        let unsupported = || Error::damaged("a key file has unsupported key derivation parameters");
        let is_within_limits = u64::from(self.n) * u64::from(self.r) <= SCRYPT_BLOCKS_MAX
            && self.r.max(self.p) <= SCRYPT_FACTOR_MAX;
        if self.kdf != "scrypt" || !self.n.is_power_of_two() || !is_within_limits {
            return Err(unsupported());
        }
        let parameters =
            scrypt::Params::new(self.n.ilog2() as u8, self.r, self.p, 64).map_err(|_| unsupported())?;
        let mut key = [0; 64];
        scrypt::scrypt(password.as_bytes(), &self.salt.0, &parameters, &mut key)
            .map_err(|_| unsupported())?;
        Ok(Key(key))
    }
}

#[derive(Serialize, Deserialize)]
struct MasterKey {
    mac: MacKey,
    encrypt: Base64,
}

#[derive(Serialize, Deserialize)]
struct MacKey {
    k: Base64,
    r: Base64,
}
