//! Images with PostgreSQL and other programs, made from the Debian packages that are installed on this machine.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::json;
use tar::EntryType;

use super::{archive, entry};

/// The directory of the database's files.
pub const DATA_DIR: &str = "/var/lib/postgresql/data";

fn stdout_of(command: &mut Command) -> Result<String> {
    let result = command.output().with_context(|| format!("cannot run {command:?}"))?;
    // The exit code is ignored: these tools fail if any argument is not found, but still print the other results.
    Ok(String::from_utf8_lossy(&result.stdout).into_owned())
}

/// The files of the installed packages together with `tools`, or the package that has to be installed. A package
/// is given as a pattern for dpkg and the name to install.
pub fn package_files(packages: &[(&str, &str)], tools: &[&str]) -> Result<Result<Vec<PathBuf>, String>> {
    let mut files: Vec<PathBuf> = tools.iter().map(PathBuf::from).collect();
    for (pattern, install) in packages {
        let format = "--showformat=${db:Status-Status} ${Package}\n";
        let statuses = stdout_of(Command::new("dpkg-query").args(["--show", format, pattern]))?;
        let names: Vec<&str> = statuses.lines().filter_map(|line| line.strip_prefix("installed ")).collect();
        if names.is_empty() {
            return Ok(Err(format!("this needs the Debian package {install}")));
        }
        let listing = stdout_of(Command::new("dpkg-query").arg("--listfiles").args(names))?;
        let excluded = ["/doc/", "/man/", "/locale/", "/lintian/", "/bitcode/", "llvm"];
        let is_used = |path: &&str| !excluded.iter().any(|excluded| path.contains(excluded));
        files.extend(listing.lines().filter(is_used).map(PathBuf::from));
    }
    files.retain(|path| path.is_file());
    Ok(Ok(files))
}

/// The libraries that these files are linked with, and the loader.
fn libraries(files: &[PathBuf]) -> Result<Vec<PathBuf>> {
    let is_code = |path: &&PathBuf| {
        let name = path.to_string_lossy();
        name.contains("/bin/") || name.contains("/sbin/") || name.contains(".so")
    };
    let output = stdout_of(Command::new("ldd").args(files.iter().filter(is_code)))?;
    let paths = output.lines().filter_map(|line| line.split_whitespace().find(|word| word.starts_with('/')));
    Ok(paths.filter(|path| !path.ends_with(':')).map(PathBuf::from).collect())
}

/// An image with all these files, in Debian's directories, and with `texts` at their paths.
pub fn image(name: &str, files: Vec<PathBuf>, texts: &[(&str, &str)]) -> Result<Vec<u8>> {
    let mut layer = tar::Builder::new(Vec::new());
    let links = [("bin", "usr/bin"), ("sbin", "usr/sbin"), ("lib", "usr/lib"), ("lib64", "usr/lib64")];
    for (link, to) in links.into_iter().chain([("usr/bin/sh", "dash")]) {
        layer.append_link(&mut entry(EntryType::Symlink, 0o777, 0), link, to)?;
    }
    let owner = fs::read_to_string("/etc/passwd")?;
    let owner =
        owner.lines().find_map(|line| line.strip_prefix("postgres:x:")).context("no user postgres")?;
    let ids: Vec<u64> = owner.split(':').take(2).map(str::parse).collect::<Result<_, _>>()?;
    for (path, mode, uid, gid) in [
        ("dev", 0o755, 0, 0),
        ("proc", 0o755, 0, 0),
        ("sys", 0o755, 0, 0),
        ("tmp", 0o1777, 0, 0),
        ("var/lib/nginx", 0o755, 0, 0),
        (DATA_DIR.trim_start_matches('/'), 0o700, ids[0], ids[1]),
    ] {
        let mut header = entry(EntryType::Directory, mode, 0);
        header.set_uid(uid);
        header.set_gid(gid);
        layer.append_data(&mut header, path, &[][..])?;
    }
    // Keyed by canonical path. Symlinks are followed, so each entry is a regular file.
    let mut all_files: BTreeMap<PathBuf, PathBuf> = BTreeMap::new();
    let needed = libraries(&files)?;
    for file in files.into_iter().chain(needed).chain(["/etc/passwd", "/etc/group"].map(PathBuf::from)) {
        let (Some(parent), Some(name)) = (file.parent(), file.file_name()) else { continue };
        all_files.insert(parent.canonicalize()?.join(name), file);
    }
    for (target, file) in all_files {
        let bytes = fs::read(&file)?;
        let mode = fs::metadata(&file)?.permissions().mode();
        let mut header = entry(EntryType::Regular, mode & 0o777, bytes.len());
        layer.append_data(&mut header, target.strip_prefix("/")?, &bytes[..])?;
    }
    for (path, text) in texts {
        layer.append_data(&mut entry(EntryType::Regular, 0o644, text.len()), path, text.as_bytes())?;
    }
    let path = format!("PATH=/usr/bin:/usr/sbin:{}", postgres_bin_dir()?.display());
    archive(name, &layer.into_inner()?, &json!({ "Env": [path, "LC_ALL=C"] }))
}

/// The `bin` directory of the newest installed PostgreSQL.
fn postgres_bin_dir() -> Result<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").context("no PostgreSQL")?.flatten();
    let newest = versions.map(|version| version.path()).max().context("no version of PostgreSQL")?;
    Ok(newest.join("bin"))
}
