//! Reads and writes the file with this machine's registry logins, which a manager with autolock encrypts.

use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The magic bytes at the start of an encrypted login file.
const MAGIC: &[u8] = b"RSWLOCK1";

/// Authenticated encryption for the login file.
pub trait LoginCipher: Send + std::fmt::Debug {
    /// Encrypts the file's content.
    fn encrypt(&self, plain: &[u8]) -> Vec<u8>;
    /// Decrypts the file's content. Returns `None` if it was encrypted with a different key.
    fn decrypt(&self, bytes: &[u8]) -> Option<Vec<u8>>;
}

type Cipher = Option<Box<dyn LoginCipher>>;

/// The current encryption of the login file; clones share it.
#[derive(Clone, Debug, Default)]
pub struct LoginEncryption(Arc<Mutex<Cipher>>);

impl LoginEncryption {
    /// Switches to another cipher and re-encrypts the login file, or deletes the file if it can no longer be decrypted.
    /// Does blocking I/O.
    ///
    /// # Errors
    /// On an I/O error.
    pub fn switch_cipher(&self, file: &Path, next: Cipher) -> io::Result<()> {
        let mut cipher = self.cipher();
        let _ = std::fs::remove_file(file.with_extension("new"));
        match std::fs::read(file) {
            Ok(bytes) if bytes.starts_with(MAGIC) == next.is_some() && decode(&bytes, &next).is_some() => {}
            Ok(bytes) => match decode(&bytes, &cipher) {
                Some(plain) => store_logins(file, &plain, &next)?,
                None => std::fs::remove_file(file)?,
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        *cipher = next;
        Ok(())
    }

    pub(super) fn read_logins(&self, file: &Path) -> io::Result<Vec<u8>> {
        let cipher = self.cipher();
        decode(&std::fs::read(file)?, &cipher)
            .ok_or_else(|| io::Error::other("this manager is locked; run `rswarm unlock`"))
    }

    pub(super) fn write_logins(&self, file: &Path, plaintext: &[u8]) -> io::Result<()> {
        store_logins(file, plaintext, &self.cipher())
    }

    fn cipher(&self) -> MutexGuard<'_, Cipher> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn decode(bytes: &[u8], cipher: &Cipher) -> Option<Vec<u8>> {
    match bytes.strip_prefix(MAGIC) {
        Some(encrypted) => cipher.as_ref()?.decrypt(encrypted),
        None => Some(bytes.to_vec()),
    }
}

fn store_logins(file: &Path, plaintext: &[u8], cipher: &Cipher) -> io::Result<()> {
    let new = file.with_extension("new");
    let _ = std::fs::remove_file(&new);
    let mut out = std::fs::File::options().write(true).create_new(true).mode(0o600).open(&new)?;
    match cipher {
        Some(cipher) => out.write_all(&[MAGIC, &cipher.encrypt(plaintext)].concat())?,
        None => out.write_all(plaintext)?,
    }
    out.sync_all()?;
    std::fs::rename(&new, file)?;
    file.parent().map_or(Ok(()), |directory| std::fs::File::open(directory)?.sync_all())
}
