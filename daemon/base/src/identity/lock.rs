//! The encryption keys used by autolock.
//!
//! Each manager has a random *disk key*, which encrypts its private key, its Raft log's encryption key and its registry
//! logins. Only the disk key is encrypted with the cluster's unlock key, so rotating the unlock key is one atomic write
//! of `identity.json`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;
use rswarm_containers::image::login_file::LoginCipher;
use rswarm_control::model::SecretString;
use rswarm_proto::secret::{encode_base36, random_bytes};
use rswarm_raft::WrappingKey;

const DISK_KEY_LABEL: &str = "disk key";
const PRIVATE_KEY_LABEL: &str = "private key";
const LOGINS_LABEL: &str = "registry logins";

/// Generates an unlock key with 256 random bits.
pub fn generate_unlock_key() -> SecretString {
    SecretString(format!("RSWKEY-1-{}", encode_base36(&random_bytes::<32>(), 50)))
}

/// The public fingerprint of an unlock key.
pub fn fingerprint(key: &SecretString) -> String {
    encode_base36(&derive(key, "fingerprint").0[..8], 13)
}

fn derive(key: &SecretString, purpose: &str) -> WrappingKey {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key.0.as_bytes()), purpose.as_bytes());
    WrappingKey(tag.as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

/// The keys of an unlocked manager, which exist only in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskLock {
    /// The key that unlocks this manager after a restart.
    pub unlock_key: SecretString,
    /// The key that encrypts this manager's other keys.
    pub disk_key: WrappingKey,
}

impl DiskLock {
    /// Generates a random disk key, to be protected by `unlock_key`.
    pub fn new(unlock_key: SecretString) -> Self {
        Self { unlock_key, disk_key: WrappingKey(random_bytes()) }
    }

    /// Creates a lock for the unlock key that the leader sent. Returns `None` if the key is empty, which means that
    /// autolock is off.
    pub fn from_leader(key: &str) -> Option<Self> {
        (!key.is_empty()).then(|| Self::new(SecretString(key.to_owned())))
    }

    /// Encrypts the disk key with the unlock key, and `key_pem` with the disk key, and encodes both for storage.
    pub(super) fn seal(&self, key_pem: &str) -> String {
        let disk_key = derive(&self.unlock_key, DISK_KEY_LABEL).wrap(DISK_KEY_LABEL, &self.disk_key.0);
        [disk_key, self.disk_key.wrap(PRIVATE_KEY_LABEL, key_pem.as_bytes())]
            .map(|part| STANDARD.encode(part))
            .join(".")
    }

    /// Reverses [`Self::seal`]; `None` if the unlock key is wrong.
    pub(super) fn unseal(sealed: &str, unlock_key: &SecretString) -> Option<(Self, String)> {
        let (disk_key, private_key) = sealed.split_once('.')?;
        let disk_key =
            derive(unlock_key, DISK_KEY_LABEL).decrypt(DISK_KEY_LABEL, &STANDARD.decode(disk_key).ok()?)?;
        let disk_key = WrappingKey(disk_key.try_into().ok()?);
        let key_pem = disk_key.decrypt(PRIVATE_KEY_LABEL, &STANDARD.decode(private_key).ok()?)?;
        Some((Self { unlock_key: unlock_key.clone(), disk_key }, String::from_utf8(key_pem).ok()?))
    }
}

impl LoginCipher for DiskLock {
    fn encrypt(&self, plaintext: &[u8]) -> Vec<u8> {
        self.disk_key.wrap(LOGINS_LABEL, plaintext)
    }

    fn decrypt(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        self.disk_key.decrypt(LOGINS_LABEL, bytes)
    }
}
