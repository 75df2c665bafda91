//! The options that say where snapshots are read from.

use crate::{Failure, pb};
use anyhow::{Context as _, Result};
use bytes::Bytes;
pub use rswarm_control::reconcile::backups::short_id;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

const CREDENTIALS_BYTES_MAX: usize = 64 << 10;

/// A destination and its credentials. Absent options are taken from the backup policy.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct SourceOptions {
    /// Read from this destination: node:NAME, s3://BUCKET/PREFIX or s3:HOST/BUCKET/PREFIX [default: the policy's]
    #[arg(long, value_name = "DESTINATION")]
    from: Option<String>,
    /// Secret with the repository password and the S3 keys [default: the policy's]
    #[arg(long, value_name = "SECRET")]
    credentials: Option<String>,
    /// Read the credentials from this file instead of a secret
    #[arg(long, value_name = "FILE", conflicts_with = "credentials")]
    credentials_file: Option<PathBuf>,
}

impl SourceOptions {
    /// Whether any of the options is present.
    pub fn is_given(&self) -> bool {
        self.from.is_some() || self.credentials.is_some() || self.credentials_file.is_some()
    }

    /// Converts the options to the `BackupSource` of a request, reading the credentials file if one was given.
    pub fn to_source(&self) -> Result<pb::BackupSource> {
        let file = self.credentials_file.as_deref().map(read_credentials).transpose()?;
        Ok(pb::BackupSource {
            destination: self.from.clone().unwrap_or_default(),
            credentials: self.credentials.clone().unwrap_or_default(),
            credentials_file: file.unwrap_or_default(),
        })
    }
}

/// The contents of a credentials file.
pub fn read_credentials(path: &Path) -> Result<Bytes> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(CREDENTIALS_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
        .with_context(|| format!("cannot read {}", path.display()))?;
    let problem = match bytes.len() {
        0 => "is empty",
        1..=CREDENTIALS_BYTES_MAX => return Ok(bytes.into()),
        _ => "is larger than 64 KiB",
    };
    let failure = Failure::general(format!("the credentials file {} {problem}", path.display()));
    Err(failure.with_help("it needs lines such as RESTIC_PASSWORD=VALUE").into())
}
