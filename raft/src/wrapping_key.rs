//! Keys that encrypt other keys and small files.

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};

/// An AES-256-GCM key that is used with random nonces.
#[derive(Clone, PartialEq, Eq)]
pub struct WrappingKey(pub [u8; 32]);

impl WrappingKey {
    /// Encrypts `plaintext`, and returns the nonce, ciphertext and tag concatenated. `purpose` is authenticated as
    /// associated data.
    pub fn wrap(&self, purpose: &str, plaintext: &[u8]) -> Vec<u8> {
        let mut nonce = [0; NONCE_LEN];
        let mut body = plaintext.to_vec();
        SystemRandom::new().fill(&mut nonce).expect("the kernel's random source does not fail once seeded");
        self.cipher()
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(purpose), &mut body)
            .expect("the input is far below the cipher's limit of 64 GiB");
        [&nonce[..], &body].concat()
    }

    /// Reverses [`Self::wrap`]; `None` if the key or the purpose differs, or the bytes were changed.
    pub fn decrypt(&self, purpose: &str, wrapped: &[u8]) -> Option<Vec<u8>> {
        let (nonce, body) = wrapped.split_first_chunk()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let mut body = body.to_vec();
        Some(self.cipher().open_in_place(nonce, Aad::from(purpose), &mut body).ok()?.to_vec())
    }

    fn cipher(&self) -> LessSafeKey {
        LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &self.0).expect("the key has 32 bytes"))
    }
}

impl std::fmt::Debug for WrappingKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WrappingKey(…)")
    }
}
