//! Detects the compilers and the C library for a target, and builds the release binary with them.

use crate::Target;
use anyhow::{Context, Result, ensure};
use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The first glibc version that supports `DT_RELR`. With an older glibc, a static binary using it crashes at startup.
const GLIBC_WITH_PACKED_RELOCATIONS: (u32, u32) = (2, 36);

/// The toolchain that builds the binary for a target.
#[derive(Debug)]
pub struct Toolchain {
    pub(crate) target: Target,
    pub(crate) rust_version: String,
    /// Where Rust installs its own license notices.
    pub(crate) rust_docs: PathBuf,
    glibc: (u32, u32),
    linker: OsString,
}

impl Toolchain {
    /// Queries `rustc` and the target's C compiler.
    ///
    /// # Errors
    /// If either compiler is missing, or the C library is not glibc.
    pub fn detect(target: Target) -> Result<Self> {
        let rustc = |args: &[&str]| {
            let rustc = env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
            command_output(Command::new(rustc).current_dir(workspace()).args(args))
        };
        let rust_version = rustc(&["--version"])?;
        let rust_version =
            rust_version.split_whitespace().nth(1).context("cannot parse `rustc --version`")?.into();
        let rust_docs = Path::new(rustc(&["--print", "sysroot"])?.trim()).join("share/doc/rust");

        let variable = target.cargo_variable("LINKER");
        let linker = env::var_os(&variable).unwrap_or_else(|| {
            let is_native = target.name() == env::consts::ARCH;
            if is_native { "cc".into() } else { format!("{}-linux-gnu-gcc", target.name()).into() }
        });
        let macros = command_output(Command::new(&linker).args(["-E", "-dM", "-include", "features.h", "-"]));
        let macros = macros.with_context(|| {
            format!("no C compiler for {}; install {}, or set {variable}", target.name(), linker.display())
        })?;
        let number = |name: &str| -> Option<u32> {
            let prefix = format!("#define {name} ");
            macros.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok())
        };
        let glibc = number("__GLIBC__").zip(number("__GLIBC_MINOR__"));
        let glibc =
            glibc.with_context(|| format!("{} does not use glibc; set {variable}", linker.display()))?;
        Ok(Self { target, rust_version, rust_docs, glibc, linker })
    }

    /// Builds rswarm with the `dist` profile, and returns the binary's path.
    ///
    /// # Errors
    /// If the build fails.
    pub fn build(&self, target_directory: &Path) -> Result<PathBuf> {
        let triple = self.target.triple();
        let mut cargo = cargo();
        cargo.args(["rustc", "--locked", "--profile", "dist", "--package", "rswarm", "--bin", "rswarm"]);
        cargo.args(["--target", &triple, "--target-dir"]).arg(target_directory);
        cargo.env(self.target.cargo_variable("LINKER"), &self.linker);
        // Pass the linker flag on the command line, because a Cargo profile cannot hold linker flags.
        if self.glibc >= GLIBC_WITH_PACKED_RELOCATIONS {
            cargo.args(["--", "-Clink-arg=-Wl,-z,pack-relative-relocs"]);
        }
        let status = cargo.status().context("cannot run cargo")?;
        ensure!(status.success(), "cannot build rswarm for {triple}; see the errors above");
        Ok(target_directory.join(triple).join("dist/rswarm"))
    }

    pub(crate) fn glibc_version(&self) -> String {
        format!("{}.{}", self.glibc.0, self.glibc.1)
    }
}

/// Cargo's output directory for the workspace.
///
/// # Errors
/// If Cargo cannot read the workspace.
pub fn target_directory() -> Result<PathBuf> {
    #[derive(serde::Deserialize)]
    struct Metadata {
        target_directory: PathBuf,
    }
    let metadata = command_output(cargo().args(["metadata", "--no-deps", "--format-version", "1"]))?;
    Ok(serde_json::from_str::<Metadata>(&metadata)?.target_directory)
}

/// A Cargo command in the workspace, where `.cargo/config.toml` applies.
pub(crate) fn cargo() -> Command {
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.current_dir(workspace());
    cargo
}

/// Runs a command and returns its standard output. Fails if the exit status is not zero.
pub(crate) fn command_output(command: &mut Command) -> Result<String> {
    let output = command.stdin(Stdio::null()).output().with_context(|| format!("cannot run {command:?}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?} failed ({}): {}", output.status, stderr.trim());
    String::from_utf8(output.stdout).with_context(|| format!("the output of {command:?} is not UTF-8"))
}

fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}
