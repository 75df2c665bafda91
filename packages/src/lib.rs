//! Builds the files of a release from a compiled binary: the Debian and RPM packages, the tarball, the SBOM, the install
//! script and their checksums. They are reproducible for the same binary and toolchain.

mod archive;
mod binary;
mod crates;
mod notices;
mod rpm_package;
mod sbom;
mod target;
mod toolchain;

pub use target::Target;
pub use toolchain::{Toolchain, target_directory};

use anyhow::{Context, Result};
use archive::Entry;
use binary::Binary;
use sha2::{Digest, Sha256};
use std::fs;
use std::path::{Path, PathBuf};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const ZSH_COMPLETION: &str = "share/zsh/site-functions/_rswarm";
const LICENSE: &str = include_str!("../../LICENSE");
const UNIT: &str = include_str!("../../node/systemd/rswarm.service");
/// The binary's path in the systemd unit, which is also where the tarball installs it.
const UNIT_BINARY: &str = "/usr/local/bin/rswarm";

/// The files of a release for one architecture.
#[derive(Debug)]
pub struct Release {
    /// The Debian package, for `dpkg` and `apt`.
    pub deb: PathBuf,
    /// The RPM package, for `dnf`.
    pub rpm: PathBuf,
    /// The tarball for other distributions, to be unpacked at `/`.
    pub tarball: PathBuf,
    /// The CycloneDX software bill of materials.
    pub sbom: PathBuf,
    /// The script that verifies and installs the tarball.
    pub installer: PathBuf,
    /// `SHA256SUMS`, which also covers this version's other architectures in the same directory.
    pub checksums: PathBuf,
}

/// Packages `binary` in `directory`. The license notices and the SBOM describe this checkout and `toolchain`, so the
/// binary must have been built from them.
///
/// # Errors
/// If the binary is not a static rswarm of this version for the toolchain's target, a license text is missing, or a
/// file cannot be written.
pub fn build_release(binary: &Path, toolchain: &Toolchain, directory: &Path) -> Result<Release> {
    let target = toolchain.target;
    let binary = Binary::open(binary, target)?;
    let crates = crates::linked_crates(target)?;
    let sbom = sbom::render(&binary.commit()?, &sha256(&binary.bytes), &crates, toolchain)?;
    let mut files = vec![
        Entry::file("share/bash-completion/completions/rswarm", binary.completion("bash")?),
        Entry::file("share/fish/vendor_completions.d/rswarm.fish", binary.completion("fish")?),
        Entry::file(ZSH_COMPLETION, binary.completion("zsh")?),
        Entry::file("share/doc/rswarm/CHANGELOG.md", include_str!("../../CHANGELOG.md")),
        Entry::file("share/doc/rswarm/copyright", LICENSE),
        Entry::file("share/doc/rswarm/THIRD-PARTY-NOTICES", notices::render(&crates, toolchain)?),
        Entry::file(
            "share/doc/rswarm/rust-standard-library.html",
            notices::standard_library_notices(toolchain)?,
        ),
        Entry::file("share/doc/rswarm/sbom.cdx.json", sbom.as_str()),
    ];
    for (name, page) in binary.man_pages()? {
        let section = name.rsplit('.').next().unwrap_or_default();
        files.push(Entry::file(&format!("share/man/man{section}/{name}.gz"), archive::gzip(&page)?));
    }
    files.push(Entry::executable("bin/rswarm", binary.bytes));

    fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))?;
    let release = Release::new(target, directory);
    write(&release.tarball, &archive::tarball(&install_under("usr/local", &files))?)?;
    write(&release.rpm, &rpm_package::build(&install_under("usr", &files), target)?)?;
    // Debian's zsh searches `site-functions` only under /usr/local.
    for file in files.iter_mut().filter(|file| file.path == ZSH_COMPLETION) {
        file.path = "share/zsh/vendor-completions/_rswarm".into();
    }
    write(&release.deb, &archive::build_deb(&install_under("usr", &files), target)?)?;
    write(&release.sbom, sbom.as_bytes())?;
    write(&release.installer, include_bytes!("../install.sh"))?;
    write(&release.checksums, checksums(directory)?.as_bytes())?;
    Ok(release)
}

impl Release {
    fn new(target: Target, directory: &Path) -> Self {
        Self {
            deb: directory.join(format!("rswarm_{VERSION}_{}.deb", target.debian_name())),
            rpm: directory.join(format!("rswarm-{VERSION}-{}.{}.rpm", rpm_package::RELEASE, target.name())),
            tarball: directory.join(format!("rswarm-{VERSION}-{}.tar.gz", target.name())),
            sbom: directory.join(format!("rswarm-{VERSION}-{}.cdx.json", target.name())),
            installer: directory.join("install.sh"),
            checksums: directory.join("SHA256SUMS"),
        }
    }
}

/// Moves the files under `prefix`, and adds a systemd unit for the binary there.
fn install_under(prefix: &str, files: &[Entry]) -> Vec<Entry> {
    let unit = UNIT.replace(UNIT_BINARY, &format!("/{prefix}/bin/rswarm"));
    let unit = Entry::file("lib/systemd/system/rswarm.service", unit);
    let files = files.iter().cloned().chain([unit]);
    files.map(|file| Entry { path: format!("{prefix}/{}", file.path), ..file }).collect()
}

/// Returns the checksums of this version's release files in `directory`, in the format of `sha256sum`.
fn checksums(directory: &Path) -> Result<String> {
    let releases = Target::ALL.map(|target| Release::new(target, directory));
    let files = releases.iter().flat_map(|release| {
        [&release.deb, &release.rpm, &release.tarball, &release.sbom, &release.installer]
    });
    let mut files: Vec<_> = files.filter(|file| file.exists()).collect();
    files.sort();
    files.dedup();
    let line = |file: &PathBuf| {
        Ok(format!("{}  {}\n", sha256(&read(file)?), file.strip_prefix(directory)?.display()))
    };
    files.into_iter().map(line).collect()
}

fn sha256(bytes: &[u8]) -> String {
    format!("{:x}", Sha256::digest(bytes))
}

fn read(path: &Path) -> Result<Vec<u8>> {
    fs::read(path).with_context(|| format!("cannot read {}", path.display()))
}

fn write(path: &Path, bytes: &[u8]) -> Result<()> {
    fs::write(path, bytes).with_context(|| format!("cannot write {}", path.display()))
}
