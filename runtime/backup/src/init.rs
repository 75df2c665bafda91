//! Opens and creates repositories.
//!
//! Not all S3 servers support conditional writes. Instead, each process that creates a repository writes a key file,
//! and continues only if all key files then hold the same master key. The config is derived from that key, so all
//! processes that continue write the same config.

use crate::crypto::{Key, random};
use crate::encoding::{Id, from_json, to_json};
use crate::error::{Error, Result};
use crate::storage::{CONFIG, FileKind, Storage, ignore_not_found};
use serde::{Deserialize, Serialize};
use std::time::Duration;

const VERSION: u32 = 2;
/// An irreducible polynomial for restic's own chunker.
const CHUNKER_POLYNOMIAL: &str = "3da3358b4dc173";
/// How many key files are tried, as in restic.
const KEYS_MAX: usize = 20;
const ATTEMPTS_MAX: u64 = 10;

#[derive(Serialize, Deserialize)]
struct Config {
    version: u32,
    id: Id,
    chunker_polynomial: String,
}

/// Returns the master key, or `None` if the storage holds no repository.
pub fn open(storage: &dyn Storage, password: &str) -> Result<Option<Key>> {
    let config = match read_config(storage)? {
        Some(config) => config,
        None if !has_data(storage)? => return Ok(None),
        // Another process may have created the repository in the meantime.
        None => read_config(storage)?.ok_or_else(|| Error::damaged("it has data, but no config file"))?,
    };
    let mut failure = None;
    for (id, _) in FileKind::Key.list(storage)?.into_iter().take(KEYS_MAX) {
        match read_key(storage, id, password) {
            Ok(Some(key)) => {
                if let Some(json) = key.decrypt(&config) {
                    let Config { version, .. } = from_json(CONFIG, &json)?;
                    return if version == VERSION {
                        Ok(Some(key))
                    } else {
                        Err(Error::UnsupportedVersion(version))
                    };
                }
                failure = Some(Error::damaged("the config file is corrupt"));
            }
            Ok(None) => {}
            Err(Error::Io(error)) => return Err(error.into()),
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    Err(failure.unwrap_or_else(|| Error::damaged("it has no intact key file")))
}

pub fn open_or_init(storage: &dyn Storage, password: &str) -> Result<Key> {
    for attempt in 1..=ATTEMPTS_MAX {
        if let Some(key) = open(storage, password)? {
            return Ok(key);
        }
        if let Some(key) = try_init(storage, password)? {
            return Ok(key);
        }
        std::thread::sleep(Duration::from_millis(attempt * u64::from(random::<1>()?[0])));
    }
    Err(Error::damaged("it has no data, but conflicting files in keys/, which you can remove"))
}

fn try_init(storage: &dyn Storage, password: &str) -> Result<Option<Key>> {
    // Reuse an existing master key, if any, so that an interrupted initialization is completed.
    let key = other_keys(storage, None, password)?.pop().map_or_else(Key::generate, Ok)?;
    let file = key.to_key_file(password)?;
    let id = Id::of(&file);
    let path = FileKind::Key.path(id);
    storage.write(&path, file.into())?;
    let existing_keys = other_keys(storage, Some(id), password);
    if !existing_keys.as_ref().is_ok_and(|existing_keys| existing_keys.iter().all(|other| *other == key)) {
        storage.remove(&path)?;
        return existing_keys.map(|_| None);
    }
    if read_config(storage)?.is_some() {
        return open(storage, password);
    }
    let config =
        Config { version: VERSION, id: key.derive("id"), chunker_polynomial: CHUNKER_POLYNOMIAL.into() };
    storage.write(CONFIG, key.encrypt(&to_json(&config)?)?.into())?;
    Ok(Some(key))
}

fn read_config(storage: &dyn Storage) -> Result<Option<bytes::Bytes>> {
    Ok(ignore_not_found(storage.read(CONFIG))?.filter(|config| !config.is_empty()))
}

fn other_keys(storage: &dyn Storage, own_id: Option<Id>, password: &str) -> Result<Vec<Key>> {
    let key_files =
        FileKind::Key.list(storage)?.into_iter().filter(|(id, _)| Some(*id) != own_id).take(KEYS_MAX);
    key_files.filter_map(|(id, _)| read_key(storage, id, password).transpose()).collect()
}

fn read_key(storage: &dyn Storage, id: Id, password: &str) -> Result<Option<Key>> {
    let file = ignore_not_found(storage.read(&FileKind::Key.path(id)))?.filter(|file| Id::of(file) == id);
    file.map(|file| Key::from_key_file(&file, password)).transpose()
}

fn has_data(storage: &dyn Storage) -> Result<bool> {
    for kind in [FileKind::Snapshot, FileKind::Index, FileKind::Pack] {
        if !storage.list(kind.directory())?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}
