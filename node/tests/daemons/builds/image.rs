//! Reads an archive of `image save` as the OCI specification says, independently of rswarm's image store.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::rc::Rc;

use rswarm_containers::image::Digest;
use serde_json::Value as Json;
use tar::EntryType;

pub struct Image {
    /// The whole configuration, with the history.
    pub config: Json,
    /// The uncompressed layers, lowest first.
    pub layers: Vec<Vec<u8>>,
    /// The root file system, by relative path. Hard links share their value.
    pub files: BTreeMap<String, Rc<File>>,
}

pub struct File {
    pub kind: EntryType,
    pub mode: u32,
    pub owner: (u64, u64),
    /// For a link, its target.
    pub content: Vec<u8>,
    pub capabilities: Vec<u8>,
}

impl Image {
    pub fn read(archive: &Path) -> Self {
        let blobs: BTreeMap<_, _> = entries(&std::fs::read(archive).unwrap()).into_iter().collect();
        let blob = |name: &Json| &blobs[name.as_str().unwrap()].content;
        let manifest: Json = serde_json::from_slice(&blobs["manifest.json"].content).unwrap();
        let config: Json = serde_json::from_slice(blob(&manifest[0]["Config"])).unwrap();
        let mut image = Self { config, layers: Vec::new(), files: BTreeMap::new() };
        for (index, name) in manifest[0]["Layers"].as_array().into_iter().flatten().enumerate() {
            let layer = decompress(blob(name));
            assert_eq!(image.config["rootfs"]["diff_ids"][index], Digest::compute(&layer).to_string());
            image.apply(&layer);
            image.layers.push(layer);
        }
        image
    }

    #[track_caller]
    pub fn text(&self, path: &str) -> &str {
        assert!(self.files.contains_key(path), "no {path} in {:?}", self.files.keys());
        str::from_utf8(&self.files[path].content).unwrap()
    }

    /// The paths below a directory, relative to it.
    pub fn below(&self, directory: &str) -> Vec<&str> {
        self.files.keys().filter_map(|path| path.strip_prefix(directory)?.strip_prefix('/')).collect()
    }

    /// The entries of all layers above that of `base`.
    pub fn added_paths(&self) -> Vec<String> {
        self.layers[1..].iter().flat_map(|layer| entries(layer)).map(|(path, _)| path).collect()
    }

    fn apply(&mut self, layer: &[u8]) {
        let mut added = Vec::new();
        // Whiteouts affect only lower layers, wherever they are in the archive.
        for (path, file) in entries(layer) {
            let (parent, name) = path.split_at(path.rfind('/').map_or(0, |slash| slash + 1));
            match name.strip_prefix(".wh.") {
                Some(".wh..opq") => self.files.retain(|other, _| !other.starts_with(parent)),
                Some(name) => self.remove(&format!("{parent}{name}")),
                None => added.push((path, file)),
            }
        }
        for (path, file) in added {
            if !file.kind.is_dir() && self.files.get(&path).is_some_and(|old| old.kind.is_dir()) {
                self.remove(&path);
            }
            let file = match file.kind {
                EntryType::Link => self.files[&normalize(&file.content)].clone(),
                _ => Rc::new(file),
            };
            self.files.insert(path, file);
        }
    }

    fn remove(&mut self, path: &str) {
        self.files.retain(|other, _| !Path::new(other).starts_with(path));
    }
}

fn entries(archive: &[u8]) -> Vec<(String, File)> {
    let mut found = Vec::new();
    for entry in tar::Archive::new(archive).entries().unwrap() {
        let mut entry = entry.unwrap();
        let mut extensions = entry.pax_extensions().unwrap().into_iter().flatten().flatten();
        let capabilities = extensions.find(|pax| pax.key() == Ok("SCHILY.xattr.security.capability"));
        let capabilities = capabilities.map(|pax| pax.value_bytes().to_vec()).unwrap_or_default();
        let mut content = entry.link_name_bytes().unwrap_or_default().into_owned();
        entry.read_to_end(&mut content).unwrap();
        let header = entry.header();
        let owner = (header.uid().unwrap_or(0), header.gid().unwrap_or(0));
        let kind = header.entry_type();
        let mode = header.mode().unwrap() & 0o7777;
        found.push((normalize(&entry.path_bytes()), File { kind, mode, owner, content, capabilities }));
    }
    found.retain(|(path, _)| !path.is_empty());
    found
}

fn normalize(path: &[u8]) -> String {
    String::from_utf8_lossy(path)
        .split('/')
        .filter(|part| !["", "."].contains(part))
        .collect::<Vec<_>>()
        .join("/")
}

fn decompress(blob: &[u8]) -> Vec<u8> {
    let mut reader: Box<dyn Read> = match blob {
        [0x1f, 0x8b, ..] => Box::new(flate2::read::MultiGzDecoder::new(blob)),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Box::new(zstd::Decoder::new(blob).unwrap()),
        _ => Box::new(blob),
    };
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).unwrap();
    bytes
}
