//! The RPM package. Its scriptlets do what the Debian package's maintainer scripts do.

use crate::archive::{DESCRIPTION, Entry, SUMMARY};
use crate::{Target, VERSION};
use anyhow::Result;
use rpm::{BuildConfig, CompressionWithLevel, FileOptions, PackageBuilder};

/// The package's own revision, which RPM requires beside the version.
pub(crate) const RELEASE: &str = "1";

pub(crate) fn build(files: &[Entry], target: Target) -> Result<Vec<u8>> {
    // RHEL 9 reads only version 4 of the format.
    let config = BuildConfig::v4().compression(CompressionWithLevel::Gzip(6)).source_date(0_u32);
    let mut builder =
        PackageBuilder::new("rswarm", VERSION, env!("CARGO_PKG_LICENSE"), target.name(), SUMMARY);
    builder
        .using_config(config)
        .release(RELEASE)
        .description(DESCRIPTION)
        .post_install_script(include_str!("scriptlets/post"))
        .pre_uninstall_script(include_str!("scriptlets/preun"))
        .post_uninstall_script(include_str!("scriptlets/postun"));
    builder.with_dir_entry(FileOptions::dir("/usr/share/doc/rswarm").permissions(0o755))?;
    for file in files {
        let options = FileOptions::new(format!("/{}", file.path)).permissions(u16::try_from(file.mode)?);
        builder.with_file_contents(file.bytes.to_vec(), options)?;
    }

    let mut bytes = Vec::new();
    builder.build()?.write(&mut bytes)?;
    Ok(bytes)
}
