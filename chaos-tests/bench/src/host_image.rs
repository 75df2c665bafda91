//! A base image made of this machine's programs, so that builds can run commands without a registry.

use crate::machine::find_binary;
use anyhow::{Context, Result};
use rswarm_containers::image::{Digest, Platform};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use tar::EntryType::{self, Directory, Regular};

const PASSWD: &str = "root:x:0:0::/root:/bin/sh\napp:x:1000:1000::/home/app:/bin/sh\n";
const GROUP: &str = "root:x:0:\nstaff:x:50:app\napp:x:1000:\n";

/// An image with `programs`, separated by spaces, and the user `app`, in the format of `docker save`.
///
/// # Errors
/// If one of the programs or `ldd` is not installed.
pub fn archive(name: &str, programs: &str) -> Result<Vec<u8>> {
    let layer = layer(programs)?;
    let config = json!({
        "architecture": Platform::host().architecture,
        "os": "linux",
        "config": {"Env": ["PATH=/bin"], "Cmd": ["sh"]},
        "rootfs": {"type": "layers", "diff_ids": [Digest::compute(&layer)]},
        "history": [{"created": "2000-01-01T00:00:00Z", "created_by": "programs of the host"}],
    });
    let manifest = json!([{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]);
    let mut archive = tar::Builder::new(Vec::new());
    append(&mut archive, Regular, 0o644, "layer.tar", &layer)?;
    append(&mut archive, Regular, 0o644, "config.json", config.to_string().as_bytes())?;
    append(&mut archive, Regular, 0o644, "manifest.json", manifest.to_string().as_bytes())?;
    Ok(archive.into_inner()?)
}

fn layer(programs: &str) -> Result<Vec<u8>> {
    let mut sources = BTreeMap::new();
    for program in programs.split(' ') {
        let source = find_binary(program).with_context(|| format!("{program} is not installed"))?;
        sources.insert(Path::new("bin").join(program), source);
    }
    // It fails for static programs, which need no libraries.
    let libraries = Command::new("ldd").args(sources.values()).output().context("cannot run ldd")?.stdout;
    for word in String::from_utf8_lossy(&libraries).split_whitespace().filter(|word| !word.ends_with(':')) {
        sources.extend(word.strip_prefix('/').map(|path| (PathBuf::from(path), PathBuf::from(word))));
    }
    let mut layer = tar::Builder::new(Vec::new());
    let parents: BTreeSet<_> = sources.keys().flat_map(|path| path.ancestors().skip(1)).collect();
    for path in parents.into_iter().filter(|path| path.parent().is_some()).chain([Path::new("etc")]) {
        append(&mut layer, Directory, 0o755, path, b"")?;
    }
    append(&mut layer, Directory, 0o1777, "tmp", b"")?;
    append(&mut layer, Regular, 0o644, "etc/passwd", PASSWD.as_bytes())?;
    append(&mut layer, Regular, 0o644, "etc/group", GROUP.as_bytes())?;
    for (path, source) in &sources {
        let content = std::fs::read(source).with_context(|| format!("cannot read {}", source.display()))?;
        append(&mut layer, Regular, 0o755, path, &content)?;
    }
    Ok(layer.into_inner()?)
}

fn append(
    archive: &mut tar::Builder<Vec<u8>>,
    kind: EntryType,
    mode: u32,
    path: impl AsRef<Path>,
    content: &[u8],
) -> Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(content.len() as u64);
    Ok(archive.append_data(&mut header, path, content)?)
}
