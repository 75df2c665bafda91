//! Image builds. Docker's classic endpoint and the BuildKit calls of buildx are both adapters over the daemon's
//! `Builds` service.

mod archive;
pub(crate) mod buildkit;
pub(crate) mod cache;
pub(crate) mod classic;
mod classic_options;
mod lines;
mod run;
mod sources;

use crate::{Api, Client, Failure, pb};
use rswarm_dockerfile::IgnoreRules;
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

const IGNORE_FILE: &str = ".dockerignore";
/// Limits on the number of files and the total size of their names in one build context, whose listing is held in
/// memory.
const ENTRIES_MAX: usize = 500_000;
const NAME_BYTES_MAX: usize = 64 << 20;
/// How many build context archives each API socket may have on disk at once. Further builds wait.
const ARCHIVES_MAX: usize = 8;

/// State shared by all builds on one Docker API socket.
pub(crate) struct Builds {
    archives: Arc<Semaphore>,
    sessions: buildkit::Sessions,
    hashes: Arc<buildkit::HashCache>,
}

impl Default for Builds {
    fn default() -> Self {
        Self {
            archives: Arc::new(Semaphore::new(ARCHIVES_MAX)),
            sessions: Default::default(),
            hashes: Arc::default(),
        }
    }
}

/// Returns a daemon client after checking that the caller may build. The check starts an empty build, so that an
/// unauthorized caller is rejected before it can use disk space or memory.
async fn authorized_client(api: &Api) -> Result<Client, Failure> {
    let client = api.client();
    let (_, no_input) = mpsc::channel::<pb::BuildInput>(1);
    match client.builds().build(ReceiverStream::new(no_input)).await {
        Err(status)
            if matches!(
                status.code(),
                Code::PermissionDenied | Code::Unauthenticated | Code::Unavailable
            ) =>
        {
            Err(status.into())
        }
        // Leave other errors for the real build to report, because buildx hides the message if the `/grpc` request
        // fails.
        _ => Ok(client),
    }
}

/// Counts the entries and name bytes in a build context's listing, and enforces their limits.
#[derive(Default)]
struct ListingSize {
    entries: usize,
    name_bytes: usize,
}

impl ListingSize {
    fn add(&mut self, name_bytes: usize) -> Result<(), Failure> {
        self.entries += 1;
        self.name_bytes += name_bytes;
        if self.entries > ENTRIES_MAX || self.name_bytes > NAME_BYTES_MAX {
            return Err(Failure::invalid(format!(
                "the build context has more than {ENTRIES_MAX} files or {} MiB of names; exclude some in {IGNORE_FILE}",
                NAME_BYTES_MAX >> 20
            )));
        }
        Ok(())
    }
}

fn parse_ignore_rules(name: &str, content: &[u8]) -> Result<IgnoreRules, Failure> {
    IgnoreRules::parse(content)
        .map_err(|error| Failure::invalid(format!("{name}:{}: {}", error.lines.first, error.message)))
}

/// Checks the size of a Dockerfile or an ignore file before it is read into memory.
fn check_text_size(name: &str, size: u64) -> Result<(), Failure> {
    if size > rswarm_dockerfile::DOCKERFILE_BYTES_MAX as u64 {
        return Err(Failure::invalid(format!("{name} is larger than 1 MiB")));
    }
    Ok(())
}

fn missing_dockerfile(name: &str) -> Failure {
    Failure::invalid(format!("cannot find the Dockerfile `{name}`; name another with --file"))
}

fn unsupported(feature: &str, fix: &str) -> Failure {
    Failure::unsupported(format!("rswarm does not support {feature}; {fix}"))
}

fn unsupported_remote_context() -> Failure {
    unsupported(
        "a URL as the build context of a Docker client",
        "download it first, or use `rswarm build` for a Git repository",
    )
}

fn unsupported_external_cache() -> Failure {
    unsupported(
        "importing or exporting a build cache",
        "remove --cache-from, --cache-to and BUILDKIT_INLINE_CACHE, since the node keeps its own cache",
    )
}

fn single_platform(platforms: &str) -> Result<String, Failure> {
    if platforms.contains(',') {
        return Err(unsupported("several platforms in one build", "build each one separately"));
    }
    Ok(platforms.to_owned())
}

/// Parses a numeric option; 0 if it is empty.
fn parse_number(name: &str, text: &str) -> Result<u64, Failure> {
    if text.is_empty() {
        return Ok(0);
    }
    text.parse().map_err(|_| {
        Failure::invalid(format!("invalid {name} `{text}`: expected a number that is not negative"))
    })
}

fn parse_ulimit(text: &str) -> Result<(String, pb::BuildUlimit), Failure> {
    let (name, limit) = rswarm_formats::short::parse_ulimit(text).map_err(Failure::invalid)?;
    Ok((name, pb::BuildUlimit { soft: limit.soft, hard: limit.hard }))
}
