//! Embeds the Git commit in the binary. Only this small crate depends on it, so a new commit rebuilds nothing else.

#[path = "build/commit.rs"]
mod commit;

use std::env;
use std::path::Path;

fn main() {
    println!("cargo::rerun-if-env-changed=RSWARM_COMMIT");
    let commit = match env::var("RSWARM_COMMIT") {
        Ok(commit) if !commit.is_empty() => commit,
        // Debug builds omit the commit: tracking it would relink the binary and all tests after every commit.
        _ if env::var("PROFILE").is_ok_and(|profile| profile == "debug") => "dev".into(),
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
