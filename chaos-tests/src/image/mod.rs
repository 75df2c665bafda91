//! Builds image archives for tests and drills.

pub mod packages;

use anyhow::Result;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tar::{EntryType, Header};

/// The tar header of a layer entry.
pub fn entry(kind: EntryType, mode: u32, size: usize) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(size as u64);
    header
}

/// An image with one layer, as an archive in the format of `docker save`.
pub fn archive(name: &str, layer: &[u8], config: &Value) -> Result<Vec<u8>> {
    let config = json!({
        "architecture": match std::env::consts::ARCH { "x86_64" => "amd64", "aarch64" => "arm64", other => other },
        "os": "linux",
        "config": config,
        "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{:x}", Sha256::digest(layer))] },
    });
    let manifest = json!([{ "Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"] }]);
    let mut archive = tar::Builder::new(Vec::new());
    let config = config.to_string();
    let manifest = manifest.to_string();
    for (path, bytes) in
        [("layer.tar", layer), ("config.json", config.as_bytes()), ("manifest.json", manifest.as_bytes())]
    {
        archive.append_data(&mut entry(EntryType::Regular, 0o644, bytes.len()), path, bytes)?;
    }
    Ok(archive.into_inner()?)
}
