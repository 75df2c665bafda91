//! `cargo run -p rswarm-packages`: builds the binary and writes its packages to `target/packages`.

use anyhow::{Context, Result, ensure};
use std::env;
use std::path::Path;
use std::process::Command;

fn main() -> Result<()> {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).parent().context("the workspace has a folder")?;
    let cargo = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let built = Command::new(cargo)
        .current_dir(workspace)
        .args(["build", "--release", "--locked", "--package", "rswarm", "--bin", "rswarm"])
        .status()
        .context("cannot run cargo")?;
    ensure!(built.success(), "rswarm does not build");
    // This tool was built for the same target, two levels below Cargo's target directory.
    let own = env::current_exe().context("cannot find this program")?;
    let target = own.ancestors().nth(2).context("the target has a folder")?;
    let packages = rswarm_packages::make(&target.join("release/rswarm"), &target.join("packages"))?;
    println!("{}\n{}", packages.deb.display(), packages.tarball.display());
    Ok(())
}
