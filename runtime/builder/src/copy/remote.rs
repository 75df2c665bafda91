//! The sources of ADD that are on other servers: downloads and Git repositories.

use std::fs::File;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use ring::digest::{SHA256, SHA384, SHA512};
use rswarm_containers::image::SizeLimits;
use rswarm_proto::v1 as pb;

use crate::cache::{Key, Lease};
use crate::context::Context;
use crate::files::{DiskTree, Entry, Tree, hash_file};
use crate::step::StepRun;

/// The name of a download in its cache record.
const FILE_NAME: &str = "download";

/// Downloads a file, unless its checksum or `ETag` shows that the cache has it.
pub fn download<'a>(step: &StepRun<'_, 'a>, url: &str, checksum: Option<&str>) -> Result<Lease<'a>> {
    let cache = step.build.cache;
    let key = Key::of(&("download", url, checksum));
    let _lock = step.lock(&key)?;
    let cached = match cache.find(&key).filter(|_| !step.no_cache) {
        Some(cached) if checksum.is_some() => return Ok(cached),
        cached => cached,
    };
    match cached {
        Some(_) => step.progress.report_waiting("checking the URL"),
        None => step.progress.start(""),
    }
    let directory = cache.temp_directory()?;
    let etag = cached.as_ref().and_then(|cached| cached.record().etag);
    let path = directory.0.join(FILE_NAME);
    let bytes_max = SizeLimits::default().layer_bytes.min(cache.available_bytes()?);
    let report = |done_bytes, total| step.progress.report_transfer(done_bytes, total);
    let Some(response) = step.build.session.wait(crate::download::download(
        url,
        &path,
        etag.as_deref(),
        bytes_max,
        step.build.node.allows_host_addresses(),
        &report,
    ))??
    else {
        return cached.context("the server responded with 304 Not Modified to an unconditional request");
    };
    if let Some(expected) = checksum {
        let (name, algorithm) = match expected.split_once(':') {
            Some((name @ "sha384", _)) => (name, &SHA384),
            Some((name @ "sha512", _)) => (name, &SHA512),
            _ => ("sha256", &SHA256),
        };
        let actual = format!("{name}:{}", crate::hex(hash_file(&path, algorithm)?.as_ref()));
        ensure!(actual == expected, "checksum mismatch: expected {expected}, but the download has {actual}");
    }
    if let Some(cached) = cached
        && hash_file(&cached.directory().join(FILE_NAME), &SHA256)?.as_ref()
            == hash_file(&path, &SHA256)?.as_ref()
    {
        cached.update(|record| record.etag = response.etag);
        return Ok(cached);
    }
    let seconds = response.modified_seconds.and_then(|seconds| u32::try_from(seconds).ok()).unwrap_or(0);
    File::open(&path)?.set_modified(UNIX_EPOCH + Duration::from_secs(seconds.into()))?;
    let record = cache.insert(&directory, &format!("download {}", file_name(url)), &key)?;
    record.update(|record| record.etag = response.etag);
    record.add_keys(&[key]);
    Ok(record)
}

/// The file in a download's record.
pub fn downloaded_file(record: &DiskTree) -> Result<Entry> {
    let entry = record
        .get(Path::new(FILE_NAME))?
        .context("the build cache is damaged: run `rswarm builder prune`")?;
    Ok(Entry { modified: entry.modified, ..Entry::new(entry.kind, 0o600) })
}

/// The last segment of a URL's path, or BuildKit's name for a download without one.
pub fn file_name(url: &str) -> String {
    let decode =
        |url: url::Url| percent_encoding::percent_decode_str(url.path()).decode_utf8_lossy().into_owned();
    let path = url.parse().map(decode).unwrap_or_default();
    Path::new(&path).file_name().map_or("__unnamed__".into(), |name| name.to_string_lossy().into_owned())
}

/// Has the client check out a repository, so that the node needs neither Git nor credentials.
pub fn check_out<'a>(
    step: &StepRun<'_, 'a>,
    url: &str,
    checksum: Option<&str>,
    keep_git_dir: bool,
) -> Result<Context<'a>> {
    step.progress.report_waiting("fetching the repository");
    let git = Some(pb::BuildGitSource {
        url: url.into(),
        keep_git_dir,
        checksum: checksum.unwrap_or_default().into(),
    });
    let request =
        pb::BuildListRequest { context: format!("git-{}", crate::random_id()), paths: vec![".".into()], git };
    Context::list(step.build.session, step.build.cache, request)
}
