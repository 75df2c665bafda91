//! Linker options that make the binary smaller, where the toolchain supports them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

const OPTIONS: [&str; 2] = [
    // Merges identical functions, such as the copies of a generic one in several crates. GNU ld cannot.
    "-Wl,--icf=all",
    // Packs the relocations that a position-independent binary applies to itself. With a glibc before 2.36, such a
    // binary links, but crashes at its start.
    "-Wl,-z,pack-relative-relocs",
];

/// The options with which a program links and runs. None in a cross build, which cannot try that.
pub fn size_options() -> Vec<&'static str> {
    if variable("HOST") != variable("TARGET") || variable("CARGO_CFG_TARGET_OS") != "linux" {
        return Vec::new();
    }
    let source = PathBuf::from(variable("OUT_DIR")).join("probe.rs");
    fs::write(&source, "fn main() { println!(); }").expect("OUT_DIR is writable");
    OPTIONS.into_iter().filter(|option| links_and_runs(&source, option)).collect()
}

fn links_and_runs(source: &Path, option: &str) -> bool {
    let program = source.with_extension("");
    let mut rustc = Command::new(variable("RUSTC"));
    rustc.arg(source).arg("-o").arg(&program);
    rustc.args(variable("CARGO_ENCODED_RUSTFLAGS").split('\x1f').filter(|flag| !flag.is_empty()));
    if let Ok(linker) = env::var("RUSTC_LINKER") {
        rustc.arg(format!("-Clinker={linker}"));
    }
    // GNU ld only warns about a `-z` option that it does not know.
    rustc.args([format!("-Clink-arg={option}"), "-Clink-arg=-Wl,--fatal-warnings".into()]);
    succeeds(&mut rustc) && succeeds(&mut Command::new(&program))
}

fn succeeds(command: &mut Command) -> bool {
    command.output().is_ok_and(|output| output.status.success())
}

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_else(|_| panic!("cargo sets {name} for build scripts"))
}
