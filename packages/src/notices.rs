//! The license notices of everything that is statically linked: crates, the Rust standard library and glibc.

use crate::crates::Crate;
use crate::{Toolchain, read};
use anyhow::{Context, Result, ensure};
use std::collections::HashMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

/// Where Debian, Fedora and Arch Linux keep the text of the LGPL.
const LGPL_PATHS: [&str; 3] = [
    "/usr/share/common-licenses/LGPL-2.1",
    "/usr/share/licenses/glibc/COPYING.LIB",
    "/usr/share/licenses/spdx/LGPL-2.1-or-later.txt",
];
/// The paths at which some distributions install glibc's copyright notices.
const GLIBC_COPYRIGHT_PATHS: [&str; 2] =
    ["/usr/share/doc/libc6/copyright", "/usr/share/licenses/glibc/LICENSES"];
/// The lowercase name prefixes of license files and directories.
const LICENSE_NAMES: [&str; 6] = ["license", "licence", "unlicense", "copying", "copyright", "notice"];

/// The text of `THIRD-PARTY-NOTICES`.
pub(crate) fn render(crates: &[Crate], toolchain: &Toolchain) -> Result<String> {
    let rust = &toolchain.rust_version;
    let glibc = toolchain.glibc_version();
    let mut out = String::from(
        "rswarm is licensed under the Apache License 2.0; see the file `copyright`.\n\
         Its binary is statically linked with the following third-party software.\n",
    );

    write_heading(&mut out, &format!("GNU C Library (glibc) {glibc}"));
    out += include_str!("glibc-notice.txt");
    let lgpl = LGPL_PATHS.iter().map(Path::new).find(|path| path.exists());
    let lgpl =
        lgpl.with_context(|| format!("cannot find the LGPL text; install it as one of {LGPL_PATHS:?}"))?;
    let copyright = GLIBC_COPYRIGHT_PATHS.iter().map(Path::new).find(|path| path.exists());
    for path in [lgpl].into_iter().chain(copyright) {
        write!(
            out,
            "\n--- {} ---\n\n{}\n",
            path.file_name().unwrap_or_default().display(),
            read_text(path)?
        )?;
    }

    write_heading(&mut out, "GCC runtime libraries (libgcc)");
    out += "License: GPL-3.0-or-later WITH GCC-exception-3.1\n";

    write_heading(&mut out, &format!("Rust standard library {rust}"));
    out += "License: MIT OR Apache-2.0\nSee `rust-standard-library.html` for its notices and those of its parts.\n";

    // Most crates share a few long texts, so each text is printed once.
    let mut printed = HashMap::<String, String>::new();
    for package in crates.iter().filter(|package| package.is_third_party()) {
        let title = format!("{} {}", package.name, package.version);
        write_heading(&mut out, &title);
        writeln!(out, "License: {}", package.license()?)?;
        if !package.authors.is_empty() {
            writeln!(out, "Authors: {}", package.authors.join(", "))?;
        }
        let repository = package.repository.as_ref().map(|url| format!(", {url}")).unwrap_or_default();
        writeln!(out, "Source code: the crate {title} on crates.io{repository}")?;
        for (name, path) in license_files(package, toolchain)? {
            let text = read_text(&path)?;
            if let Some(first) = printed.get(&text) {
                write!(out, "\n--- {name}: the same as {first} above ---\n")?;
            } else {
                write!(out, "\n--- {name} ---\n\n{text}\n")?;
                printed.insert(text, format!("{name} of {title}"));
            }
        }
    }
    Ok(out)
}

/// The notices that the Rust project publishes for its standard library, as HTML.
pub(crate) fn standard_library_notices(toolchain: &Toolchain) -> Result<Vec<u8>> {
    read(&toolchain.rust_docs.join("COPYRIGHT-library.html"))
        .context("the toolchain lacks the standard library's license notices; use one from rustup")
}

fn write_heading(out: &mut String, title: &str) {
    let rule = "=".repeat(80);
    *out += &format!("\n{rule}\n{title}\n{rule}\n\n");
}

fn read_text(path: &Path) -> Result<String> {
    Ok(String::from_utf8_lossy(&read(path)?).trim_end().to_owned())
}

/// A crate's license files with their names, including those of C libraries that it bundles. For a crate that ships
/// none, these are the standard texts of the licenses that it declares.
fn license_files(package: &Crate, toolchain: &Toolchain) -> Result<Vec<(String, PathBuf)>> {
    let root = package.manifest_path.parent().context("the crate's manifest path has no parent directory")?;
    let mut files = Vec::new();
    for path in files_under(root)? {
        let relative = path.strip_prefix(root)?;
        if is_license(relative) {
            files.push((relative.display().to_string(), path));
        }
    }
    if files.is_empty() {
        for id in package.license()?.split([' ', '(', ')']) {
            let path = toolchain.rust_docs.join(format!("licenses/{id}.txt"));
            files.extend(path.exists().then(|| (format!("{id} (standard text)"), path)));
        }
    }
    ensure!(
        !files.is_empty(),
        "{} {} has no license file; ask its authors to ship one",
        package.name,
        package.version
    );
    files.sort();
    Ok(files)
}

fn is_license(relative: &Path) -> bool {
    let path = relative.to_string_lossy().to_lowercase();
    let is_named =
        |part: &str| LICENSE_NAMES.iter().any(|name| part.trim_start_matches('.').starts_with(name));
    path.split('/').any(is_named)
        && ![".rs", ".toml", ".yaml", ".yml"].iter().any(|extension| path.ends_with(extension))
}

fn files_under(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).with_context(|| format!("cannot list {}", directory.display()))? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            files.extend(files_under(&entry.path())?);
        } else {
            files.push(entry.path());
        }
    }
    Ok(files)
}
