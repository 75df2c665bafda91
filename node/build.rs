//! Embeds the Git commit in the binary, and chooses its linker options. Only this small crate depends on the commit, so
//! a new one rebuilds nothing else.

#[path = "build/commit.rs"]
mod commit;
#[path = "build/linker.rs"]
mod linker;

use std::env;
use std::path::Path;

fn main() {
    let is_debug = env::var("PROFILE").is_ok_and(|profile| profile == "debug");
    if !is_debug {
        for option in linker::size_options() {
            println!("cargo::rustc-link-arg-bins={option}");
        }
    }
    println!("cargo::rerun-if-env-changed=RSWARM_COMMIT");
    let commit = match env::var("RSWARM_COMMIT") {
        Ok(commit) if !commit.is_empty() => commit,
        // Debug builds omit the commit: tracking it would relink the binary and all tests after every commit.
        _ if is_debug => "dev".into(),
        _ => {
            let node = env::var_os("CARGO_MANIFEST_DIR").expect("cargo sets it for build scripts");
            let workspace = Path::new(&node).parent().expect("the crate is in the workspace");
            for path in commit::watched_paths(workspace) {
                println!("cargo::rerun-if-changed={}", path.display());
            }
            commit::find(workspace).unwrap_or_else(|| "unknown".into())
        }
    };
    println!("cargo::rustc-env=RSWARM_BUILD_COMMIT={commit}");
}
