//! The architectures that rswarm is released for, and their names in each tool.

use anyhow::{Context, Result};

/// A CPU architecture.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Target {
    /// Debian's amd64
    #[value(name = "x86_64", alias = "amd64")]
    X86_64,
    /// Debian's arm64
    #[value(alias = "arm64")]
    Aarch64,
}

impl Target {
    pub(crate) const ALL: [Self; 2] = [Self::X86_64, Self::Aarch64];

    /// This machine's architecture.
    ///
    /// # Errors
    /// If rswarm is not released for this architecture.
    pub fn host() -> Result<Self> {
        let host = std::env::consts::ARCH;
        let found = Self::ALL.into_iter().find(|target| target.name() == host);
        found.with_context(|| format!("rswarm does not support {host}; choose a --target"))
    }

    /// Rust's target triple.
    pub fn triple(self) -> String {
        format!("{}-unknown-linux-gnu", self.name())
    }

    /// The name that `uname -m` prints.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::X86_64 => "x86_64",
            Self::Aarch64 => "aarch64",
        }
    }

    pub(crate) fn debian_name(self) -> &'static str {
        match self {
            Self::X86_64 => "amd64",
            Self::Aarch64 => "arm64",
        }
    }

    /// `e_machine` in an ELF header.
    pub(crate) fn elf_machine(self) -> u64 {
        match self {
            Self::X86_64 => 62,
            Self::Aarch64 => 183,
        }
    }

    /// The environment variable for one of Cargo's settings of this target, such as `LINKER`.
    pub(crate) fn cargo_variable(self, setting: &str) -> String {
        format!("CARGO_TARGET_{}_{setting}", self.triple().to_uppercase().replace('-', "_"))
    }
}
