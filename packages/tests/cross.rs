//! Packaging for the other architecture, with a script in place of the emulator and the binary.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

/// The architecture that this machine does not have: its name, its Debian name and its ELF machine number.
const FOREIGN: (&str, &str, u8) =
    if cfg!(target_arch = "aarch64") { ("x86_64", "amd64", 62) } else { ("aarch64", "arm64", 183) };
const VERSION: &str = env!("CARGO_PKG_VERSION");
const EMULATOR: &str = r#"
case $2 in
--version) echo "rswarm $MOCK_VERSION" ;;
reference) echo page >"$6/rswarm.1" ;;
*) echo text ;;
esac
"#;
const PT_LOAD: u8 = 1;
const PT_INTERP: u8 = 3;

/// An ELF header, followed by one program header of this type.
fn elf(machine: u8, segment: u8) -> Vec<u8> {
    let mut bytes = b"\x7fELF\x02\x01".to_vec();
    bytes.resize(120, 0);
    bytes[18] = machine;
    bytes[32] = 64;
    bytes[54] = 56;
    bytes[56] = 1;
    bytes[64] = segment;
    bytes
}

fn release(directory: &Path, binary: &[u8], version: &str) -> Output {
    fs::write(directory.join("rswarm"), binary).unwrap();
    fs::write(directory.join("emulator"), EMULATOR).unwrap();
    let prefix = format!("CARGO_TARGET_{}_UNKNOWN_LINUX_GNU", FOREIGN.0.to_uppercase());
    Command::new(env!("CARGO_BIN_EXE_rswarm-packages"))
        .current_dir(directory)
        .args(["--target", FOREIGN.0, "--binary", "rswarm", "--output", "out"])
        .env(format!("{prefix}_LINKER"), "cc")
        .env(format!("{prefix}_RUNNER"), "sh emulator")
        .env("MOCK_VERSION", version)
        .output()
        .unwrap()
}

#[test]
fn packages_are_named_for_their_target_and_are_reproducible() {
    let (arch, debian_arch, machine) = FOREIGN;
    let checksums = || {
        let directory = tempfile::tempdir().unwrap();
        let output = release(directory.path(), &elf(machine, PT_LOAD), VERSION);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        fs::read_to_string(directory.path().join("out/SHA256SUMS")).unwrap()
    };
    let first = checksums();
    let names: Vec<_> = first.lines().map(|line| &line[66..]).collect();
    let expected = [
        "install.sh".to_owned(),
        format!("rswarm-{VERSION}-1.{arch}.rpm"),
        format!("rswarm-{VERSION}-{arch}.cdx.json"),
        format!("rswarm-{VERSION}-{arch}.tar.gz"),
        format!("rswarm_{VERSION}_{debian_arch}.deb"),
    ];
    assert_eq!(names, expected);
    assert_eq!(first, checksums());
}

#[test]
fn the_wrong_binary_is_not_packaged() {
    let good = elf(FOREIGN.2, PT_LOAD);
    for (binary, version, expected) in [
        (&b"#!/bin/sh\n"[..], VERSION, "not a 64-bit Linux executable"),
        (&good[..60], VERSION, "truncated"),
        (&elf(243, PT_LOAD)[..], VERSION, "check --target"),
        (&elf(FOREIGN.2, PT_INTERP)[..], VERSION, "dynamically linked"),
        (&good[..], "0.1.0", "package it from its own checkout"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let output = release(directory.path(), binary, version);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(expected), "{expected}: {error}");
        assert!(!directory.path().join("out").exists());
    }
}
