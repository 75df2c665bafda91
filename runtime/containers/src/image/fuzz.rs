//! Entry points for untrusted bytes, used by the fuzzer (`fuzz/` beside the workspace) and by the tests that
//! replay its inputs. No input may cause a panic or a write outside the target, and accepted input must give
//! the same result again.

use std::fs;
use std::path::Path;

use super::load::Manifest;
use super::registry::auth;
use super::unpack::{self, XattrNamespace};
use super::{Digest, Platform, Reference, SizeLimits, config};

/// Unpacks a layer in `dir`, which is empty before and afterwards.
pub fn layer(dir: &Path, bytes: &[u8]) {
    let limits = SizeLimits { layer_bytes: 1 << 20, layer_entries: 1_000, ..SizeLimits::default() };
    // A target for links that lead out of the layer.
    let outside = dir.join("outside");
    fs::create_dir(&outside).expect("the fuzz directory is writable");
    fs::write(outside.join("file"), "as it was").expect("the fuzz directory is writable");
    let unpacked = ["one", "two"].map(|name| {
        let root = dir.join(name);
        fs::create_dir(&root).expect("the fuzz directory is writable");
        unpack::unpack_layer(bytes, &root, XattrNamespace::User, &limits).ok()
    });
    assert_eq!(unpacked[0], unpacked[1], "the same bytes are the same layer");
    let names = |directory: &Path| -> Vec<_> {
        let entries = fs::read_dir(directory).expect("the directory exists").flatten();
        entries.map(|entry| entry.file_name()).collect()
    };
    assert_eq!(
        (names(dir).len(), names(&outside)),
        (3, vec!["file".into()]),
        "a file was written outside the layer"
    );
    let untouched = fs::read(outside.join("file")).expect("the file exists");
    assert_eq!(untouched, b"as it was");
    for name in names(dir) {
        fs::remove_dir_all(dir.join(name)).expect("what was unpacked can be removed");
    }
}

/// Parses a manifest, an index of manifests, or an image's configuration.
pub fn document(bytes: &[u8]) {
    if let Ok(manifest) = Manifest::parse("it", bytes) {
        let _ = manifest.for_platform("it", &Platform::default());
    }
    let _ = config::parse(&Digest::compute(bytes), bytes);
}

/// Parses the name of an image.
pub fn reference(bytes: &[u8]) {
    let Ok(Ok(reference)) = str::from_utf8(bytes).map(str::parse::<Reference>) else { return };
    for text in [reference.to_string(), reference.familiar_string()] {
        assert_eq!(text.parse().as_ref(), Ok(&reference), "{text:?} does not round-trip");
    }
}

/// Parses a `WWW-Authenticate` challenge and a token server's response.
pub fn challenge(bytes: &[u8]) {
    let _ = auth::parse_token(bytes);
    let Ok(header) = str::from_utf8(bytes) else { return };
    let challenges = auth::parse_challenges(header);
    let tokens: usize = challenges.iter().map(|challenge| 1 + challenge.params.len()).sum();
    assert!(tokens <= header.len(), "parsed more tokens than the header has bytes");
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Calls `each` with every input in this target's fuzz corpus.
    fn replay(target: &str, each: impl Fn(&[u8])) {
        let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../chaos-tests/fuzz/corpus").join(target);
        let mut count = 0;
        for file in fs::read_dir(&corpus).unwrap() {
            let path = file.unwrap().path();
            println!("{}", path.display());
            each(&fs::read(path).unwrap());
            count += 1;
        }
        assert!(count >= 5, "{} is nearly empty", corpus.display());
    }

    #[test]
    fn layer_fuzz_corpus_passes() {
        let dir = tempfile::tempdir().unwrap();
        replay("image_layer", |bytes| layer(dir.path(), bytes));
    }

    #[test]
    fn other_image_fuzz_corpora_pass() {
        replay("image_document", document);
        replay("image_reference", reference);
        replay("registry_challenge", challenge);
    }
}
