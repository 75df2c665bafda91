//! Checks that the README's first command, `cargo run`, runs this binary. That requires exactly one package in the
//! workspace to set `default-run`.

use std::process::Command;

#[test]
fn cargo_run_starts_rswarm() {
    let mut cargo = Command::new(env!("CARGO"));
    cargo
        .args(["metadata", "--no-deps", "--offline", "--format-version", "1"])
        .current_dir(super::code::root());
    let output = cargo.output().expect("cargo is there");
    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).expect("it prints JSON");
    let packages = metadata["packages"].as_array().expect("a list of packages");
    let started: Vec<_> = packages.iter().filter_map(|package| package["default_run"].as_str()).collect();
    assert_eq!(started, ["rswarm"]);
}
