//! The options of `sync add` and `sync update`.

use crate::output::units::parse_duration;
use anyhow::{Context as _, Result, ensure};
use rswarm_control::model::SyncSpec;
use std::io::Read;
use std::time::Duration;

const FILE_BYTES_MAX: u64 = 64 << 10;

#[derive(Debug, clap::Args)]
pub struct SyncFlags {
    /// Branch to deploy [default: the repository's default branch]
    #[arg(long, value_name = "BRANCH", conflicts_with = "tag")]
    branch: Option<String>,
    /// Deploy the highest tag that matches a pattern such as 'v*'
    #[arg(long, value_name = "PATTERN")]
    tag: Option<String>,
    /// Search only this directory of the repository for stacks
    #[arg(long, value_name = "PATH")]
    path: Option<String>,
    /// Compose file in each stack's directory (repeatable)
    #[arg(long = "file", value_name = "NAME")]
    files: Vec<String>,
    /// Environment file in each stack's directory (repeatable) [default: .env]
    #[arg(long = "env-file", value_name = "NAME")]
    env_files: Vec<String>,
    /// Compose profile to enable (repeatable)
    #[arg(long = "profile", value_name = "NAME")]
    profiles: Vec<String>,
    /// Also deploy directories of Kubernetes manifests, and kustomizations
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    manifests: Option<bool>,
    /// Build the images of services that have `build:`
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    build: Option<bool>,
    /// Remove what the repository no longer declares, except volumes [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    prune: Option<bool>,
    /// Time between polls [default: 60s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    interval: Option<Duration>,
    /// Roll back a deployment that takes longer, not counting canaries [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    deadline: Option<Duration>,
    /// How long a manual change is kept [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    drift_grace: Option<Duration>,
    /// Accept webhooks on this hostname, and print their secret
    #[arg(long, value_name = "HOST")]
    webhook: Option<String>,
    /// File with an access token or password; `-` for standard input
    #[arg(long, value_name = "FILE")]
    token_file: Option<String>,
    /// User that the token belongs to, if the server needs one
    #[arg(long, value_name = "NAME")]
    username: Option<String>,
    /// Require a signature by a key in this SSH allowed_signers file
    #[arg(long, value_name = "FILE")]
    signed_by: Option<String>,
    /// CA certificate of the git server, as PEM
    #[arg(long, value_name = "FILE")]
    ca_file: Option<String>,
    /// Allow an http:// URL
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    insecure: Option<bool>,
}

impl SyncFlags {
    /// Applies the given options to `spec`, and returns the access token from `--token-file`, if any.
    pub fn apply(self, spec: &mut SyncSpec) -> Result<Option<String>> {
        if self.branch.is_some() || self.tag.is_some() {
            spec.branch = self.branch.unwrap_or_default();
            spec.tag = self.tag.unwrap_or_default();
        }
        for (list, values) in [
            (&mut spec.files, self.files),
            (&mut spec.env_files, self.env_files),
            (&mut spec.profiles, self.profiles),
        ] {
            if !values.is_empty() {
                *list = values.into_iter().filter(|it| !it.is_empty()).collect();
            }
        }
        set(&mut spec.path, self.path);
        spec.manifests = self.manifests.or(spec.manifests);
        set(&mut spec.build, self.build);
        set(&mut spec.prune, self.prune);
        set(&mut spec.interval, self.interval);
        set(&mut spec.deadline, self.deadline);
        set(&mut spec.drift_grace, self.drift_grace);
        set(&mut spec.webhook_host, self.webhook);
        set(&mut spec.username, self.username);
        set(&mut spec.insecure, self.insecure);
        set(&mut spec.allowed_signers, read_option_file("--signed-by", self.signed_by)?);
        set(&mut spec.ca_pem, read_option_file("--ca-file", self.ca_file)?);
        read_option_file("--token-file", self.token_file)
    }
}

fn set<T>(field: &mut T, new_value: Option<T>) {
    if let Some(value) = new_value {
        *field = value;
    }
}

/// Reads the file passed to `option`. Errors omit the path, in case the user passed a token instead of a file name.
fn read_option_file(option: &str, path: Option<String>) -> Result<Option<String>> {
    let context = || format!("cannot read the file passed to {option}");
    let file: Box<dyn Read> = match path.as_deref() {
        None | Some("") => return Ok(path),
        Some("-") => Box::new(std::io::stdin()),
        Some(path) => Box::new(std::fs::File::open(path).with_context(context)?),
    };
    let text = std::io::read_to_string(file.take(FILE_BYTES_MAX + 1)).with_context(context)?;
    ensure!(
        text.len() as u64 <= FILE_BYTES_MAX,
        "the file passed to {option} exceeds {} KiB",
        FILE_BYTES_MAX >> 10
    );
    ensure!(!text.trim().is_empty(), "the file passed to {option} is empty");
    Ok(Some(text.trim().to_owned()))
}
