//! A small image with busybox.

use rswarm_containers::image::Digest;
use serde_json::json;
use std::fs;
use std::path::PathBuf;
use tar::{Builder, EntryType, Header};

/// The busybox binary, if it is installed.
pub fn busybox() -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|folder| folder.join("busybox")).find(|path| path.is_file())
}

/// An archive of an image with this name, as `docker save` writes it.
pub fn archive(name: &str) -> Vec<u8> {
    let program = fs::read(busybox().expect("it is installed")).expect("it can be read");
    let mut layer = Builder::new(Vec::new());
    let mut folder = Header::new_gnu();
    folder.set_entry_type(EntryType::Directory);
    folder.set_size(0);
    folder.set_mode(0o755);
    layer.append_data(&mut folder, "bin/", &[][..]).expect("memory");
    add(&mut layer, "bin/busybox", &program);
    // Each name has an image of its own.
    add(&mut layer, "name", name.as_bytes());
    for link in ["sh", "sleep", "true", "false", "echo", "httpd"] {
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::Symlink);
        header.set_size(0);
        header.set_mode(0o777);
        layer.append_link(&mut header, format!("bin/{link}"), "busybox").expect("a short name");
    }
    let layer = layer.into_inner().expect("memory");
    let config = json!({
        "architecture": if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" },
        "os": "linux",
        "config": { "Cmd": ["sleep", "100000"], "Env": ["PATH=/bin"] },
        "rootfs": { "type": "layers", "diff_ids": [Digest::compute(&layer).to_string()] },
    });
    let manifest = json!([{ "Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"] }]);
    let mut archive = Builder::new(Vec::new());
    add(&mut archive, "config.json", config.to_string().as_bytes());
    add(&mut archive, "layer.tar", &layer);
    add(&mut archive, "manifest.json", manifest.to_string().as_bytes());
    archive.into_inner().expect("memory")
}

fn add(archive: &mut Builder<Vec<u8>>, path: &str, data: &[u8]) {
    let mut header = Header::new_gnu();
    header.set_entry_type(EntryType::Regular);
    header.set_size(data.len() as u64);
    header.set_mode(0o755);
    archive.append_data(&mut header, path, data).expect("memory");
}
