//! Builds the Debian package and the tarball from a compiled binary.
//!
//! Both contain the binary, its systemd unit and the shell completions, and are reproducible for the same binary.

use anyhow::{Context, Result, ensure};
use flate2::Compression;
use flate2::write::GzEncoder;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

const UNIT: &str = include_str!("../../node/systemd/rswarm.service");
/// The binary's path in the unit, which is also where the tarball installs it.
const LOCAL: &str = "/usr/local/bin/rswarm";
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The files of both packages.
#[derive(Debug)]
pub struct Packages {
    /// For `dpkg` and `apt`.
    pub deb: PathBuf,
    /// For any other distribution, to be unpacked at `/`.
    pub tarball: PathBuf,
}

/// A file to install.
struct Installed {
    path: String,
    mode: u32,
    bytes: Vec<u8>,
}

/// Builds both packages of `program` in `folder`.
///
/// # Errors
/// If the binary cannot be run to generate its completions, or a file cannot be written.
pub fn make(program: &Path, folder: &Path) -> Result<Packages> {
    fs::create_dir_all(folder).with_context(|| format!("cannot make {}", folder.display()))?;
    let packages = Packages {
        deb: folder.join(format!("rswarm_{VERSION}_{}.deb", architecture())),
        tarball: folder.join(format!("rswarm-{VERSION}-{}.tar.gz", std::env::consts::ARCH)),
    };
    let local = contents(program, "usr/local")?;
    write(&packages.tarball, |file| archive(&local, file).map(drop))?;
    let files = contents(program, "usr")?;
    write(&packages.deb, |file| debian(&files, file))?;
    Ok(packages)
}

fn write(path: &Path, fill: impl FnOnce(&mut File) -> io::Result<()>) -> Result<()> {
    let done = File::create(path).and_then(|mut file| fill(&mut file));
    done.with_context(|| format!("cannot write {}", path.display()))
}

/// Debian's name for this architecture.
fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

fn contents(program: &Path, prefix: &str) -> Result<Vec<Installed>> {
    let file = |path: &str, mode, bytes| Installed { path: format!("{prefix}/{path}"), mode, bytes };
    let unit = UNIT.replace(LOCAL, &format!("/{prefix}/bin/rswarm"));
    let bytes = fs::read(program).with_context(|| format!("cannot read {}", program.display()))?;
    Ok(vec![
        file("bin/rswarm", 0o755, bytes),
        file("lib/systemd/system/rswarm.service", 0o644, unit.into_bytes()),
        file("share/bash-completion/completions/rswarm", 0o644, completion(program, "bash")?),
        file("share/fish/vendor_completions.d/rswarm.fish", 0o644, completion(program, "fish")?),
        file("share/zsh/site-functions/_rswarm", 0o644, completion(program, "zsh")?),
        file("share/doc/rswarm/copyright", 0o644, include_bytes!("../../LICENSE").to_vec()),
    ])
}

fn completion(program: &Path, shell: &str) -> Result<Vec<u8>> {
    let output = Command::new(program).args(["completion", shell]).output();
    let output = output.with_context(|| format!("cannot run {}", program.display()))?;
    ensure!(output.status.success(), "{} completion {shell} fails", program.display());
    Ok(output.stdout)
}

/// Writes a compressed tar archive of these files and their directories, owned by root, without timestamps.
fn archive<W: Write>(files: &[Installed], to: W) -> io::Result<W> {
    let mut tar = tar::Builder::new(GzEncoder::new(to, Compression::default()));
    let mut folders: Vec<PathBuf> =
        files.iter().flat_map(|file| Path::new(&file.path).ancestors().skip(1)).map(Into::into).collect();
    folders.sort();
    folders.dedup();
    let header = |kind, mode, size: usize| {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_size(size as u64);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        header
    };
    // The first directory is the root itself, which already exists.
    for folder in folders.iter().filter(|folder| folder.as_os_str() != "") {
        tar.append_data(
            &mut header(tar::EntryType::Directory, 0o755, 0),
            Path::new(".").join(folder),
            io::empty(),
        )?;
    }
    for file in files {
        let mut header = header(tar::EntryType::Regular, file.mode, file.bytes.len());
        tar.append_data(&mut header, Path::new(".").join(&file.path), &file.bytes[..])?;
    }
    tar.into_inner()?.finish()
}

fn debian(files: &[Installed], to: &mut File) -> io::Result<()> {
    let kilobytes = files.iter().map(|file| file.bytes.len().div_ceil(1024)).sum::<usize>();
    let control = format!(
        "Package: rswarm\n\
         Version: {VERSION}\n\
         Architecture: {}\n\
         Maintainer: the makers of rswarm <rswarm@localhost>\n\
         Installed-Size: {kilobytes}\n\
         Section: admin\n\
         Priority: optional\n\
         Description: container orchestrator in one binary\n \
         Turns a few Linux machines into one that runs containers.\n",
        architecture(),
    );
    let script = |name: &str, text: &str| Installed { path: name.into(), mode: 0o755, bytes: text.into() };
    let control = [
        Installed { path: "control".into(), mode: 0o644, bytes: control.into_bytes() },
        script("postinst", include_str!("postinst")),
        script("prerm", include_str!("prerm")),
        script("postrm", include_str!("postrm")),
    ];
    let mut package = ar::Builder::new(to);
    let members = [
        ("debian-binary", b"2.0\n".to_vec()),
        ("control.tar.gz", archive(&control, Vec::new())?),
        ("data.tar.gz", archive(files, Vec::new())?),
    ];
    for (name, bytes) in members {
        let mut header = ar::Header::new(name.into(), bytes.len() as u64);
        header.set_mode(0o100_644);
        package.append(&header, &bytes[..])?;
    }
    Ok(())
}
