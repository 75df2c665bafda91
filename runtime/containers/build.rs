//! Builds the container shim and the built-in image's binary for the same target, so that both can be embedded in
//! rswarm.

use std::env;
use std::path::PathBuf;
use std::process::Command;

fn main() {
    let variable =
        |name: &str| env::var(name).unwrap_or_else(|_| panic!("cargo sets {name} for build scripts"));
    let target = variable("TARGET");
    let workspace = PathBuf::from(variable("CARGO_MANIFEST_DIR")).join("../..");
    let target_dir = PathBuf::from(variable("OUT_DIR")).join("shim");
    for watched in ["build.rs", "shim", "demo", "../../Cargo.toml", "../../Cargo.lock"] {
        println!("cargo::rerun-if-changed={watched}");
    }

    let mut cargo = Command::new(variable("CARGO"));
    cargo.current_dir(workspace);
    cargo.args(["build", "--package", "rswarm-shim", "--package", "rswarm-demo", "--bins"]);
    // The outer build has already checked the Rust version, unless it was told not to.
    cargo.args(["--profile", "shim", "--locked", "--ignore-rust-version"]);
    cargo.args(["--target", &target, "--target-dir"]).arg(&target_dir);
    // Cargo's variables for this build would confuse the nested build, which has its own wrappers and flags.
    let removed = ["CARGO_", "RUSTC", "RUSTDOC", "DEP_"];
    let preserved = [
        "CARGO_HOME",
        "CARGO_NET_OFFLINE",
        "CARGO_HTTP_",
        "CARGO_TARGET_",
        "CARGO_REGISTRIES_",
        "CARGO_SOURCE_",
    ];
    for (name, _) in env::vars_os() {
        let name = name.to_string_lossy();
        let has_prefix = |list: &[&str]| list.iter().any(|prefix| name.starts_with(prefix));
        if has_prefix(&removed) && !has_prefix(&preserved)
            || ["PROFILE", "OPT_LEVEL", "DEBUG", "TARGET", "HOST"].contains(&&*name)
        {
            cargo.env_remove(&*name);
        }
    }
    // Not position-independent, because relocated pages would be private memory in every container.
    cargo.env("CARGO_ENCODED_RUSTFLAGS", "-Ctarget-feature=+crt-static\x1f-Crelocation-model=static");
    let status = cargo.status().unwrap_or_else(|error| panic!("cannot run cargo to build the shim: {error}"));
    assert!(status.success(), "`cargo build -p rswarm-shim -p rswarm-demo` failed; run it for details");
    let programs = target_dir.join(&target).join("shim");
    println!("cargo::rustc-env=RSWARM_SHIM={}", programs.join("rswarm-shim").display());
    println!("cargo::rustc-env=RSWARM_DEMO={}", programs.join("rswarm-demo").display());
}
