//! A repository in S3-compatible storage. It needs only what all servers have: path-style GET, PUT, DELETE and
//! ListObjectsV2. Credentials never come from the environment or from instance metadata.

mod failure;
mod transport;

use crate::error::printable;
use crate::storage::{Storage, StoredFile, ignore_not_found};
use bytes::Bytes;
use failure::Failure;
use object_store::aws::{AmazonS3, AmazonS3Builder, AwsCredential};
use object_store::list::{PaginatedListOptions, PaginatedListStore as _};
use object_store::path::Path;
use object_store::{ListResult, ObjectStoreExt as _, RetryConfig, StaticCredentialProvider};
use rswarm_https::HttpsClient;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use transport::Transport;
use url::Url;

const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay before the first retry. It doubles with each further one.
const RETRY_DELAY: Duration = Duration::from_millis(if cfg!(test) { 1 } else { 250 });
/// Retries for half a minute, which outlasts a restart of the server.
const RETRIES_MAX: u32 = 7;
/// The lower retry limit, for stalled requests and for servers that are not known to be available.
const REDUCED_RETRIES_MAX: u32 = 2;
const LISTING_PAGES_MAX: usize = 10_000;
const LISTING_ENTRIES_MAX: usize = 4_000_000;

/// The location of a repository, and the credentials for it.
#[derive(Clone, Default)]
pub struct S3Config {
    /// The server's URL. The default is AWS.
    pub endpoint: Option<String>,
    /// The default is the region in the endpoint's hostname, or else `us-east-1`.
    pub region: Option<String>,
    /// An existing bucket.
    pub bucket: String,
    /// The repository's path in the bucket.
    pub prefix: String,
    /// The value of `AWS_ACCESS_KEY_ID`.
    pub access_key_id: String,
    /// The value of `AWS_SECRET_ACCESS_KEY`.
    pub secret_access_key: String,
    /// The value of `AWS_SESSION_TOKEN`.
    pub session_token: Option<String>,
}

/// Storage under a prefix of a bucket. Its methods must not be called from async code.
pub struct S3Storage {
    bucket: AmazonS3,
    /// The prefix of all object keys. It is either empty or ends with a slash.
    prefix: String,
    is_available: AtomicBool,
}

impl S3Storage {
    /// Validates the configuration. This makes no request, reads no file and starts no thread.
    pub fn new(client: HttpsClient, config: S3Config) -> io::Result<Self> {
        Self::with_stall_timeout(client, config, STALL_TIMEOUT)
    }

    /// The sorted names of the directories under the prefix.
    pub fn repositories(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        self.list_pages(&self.prefix, Some("/"), |page| {
            names.extend(page.common_prefixes.iter().filter_map(|path| self.relative_path(path)));
        })?;
        names.sort();
        names.dedup();
        Ok(names)
    }

    pub(crate) fn with_stall_timeout(
        client: HttpsClient,
        config: S3Config,
        stall_timeout: Duration,
    ) -> io::Result<Self> {
        let [endpoint, region, token] = [config.endpoint, config.region, config.session_token]
            .map(|value| value.filter(|it| !it.is_empty()));
        let endpoint = endpoint.as_deref().map(parse_endpoint).transpose()?;
        let region =
            region.as_deref().or_else(|| region_of(endpoint.as_ref()?.domain()?)).unwrap_or("us-east-1");
        let is_name = |byte: &u8| byte.is_ascii_alphanumeric() || b"-._".contains(byte);
        validate("the bucket name", &config.bucket, is_name)?;
        validate("AWS_REGION", region, is_name)?;
        validate("AWS_ACCESS_KEY_ID", &config.access_key_id, u8::is_ascii_graphic)?;
        validate("AWS_SECRET_ACCESS_KEY", &config.secret_access_key, |byte| !byte.is_ascii_control())?;
        token.iter().try_for_each(|token| validate("AWS_SESSION_TOKEN", token, u8::is_ascii_graphic))?;
        let aws = || parse_endpoint(&format!("https://s3.{region}.amazonaws.com"));
        let secrets = token.iter().chain([&config.secret_access_key]).cloned().collect();
        let credential =
            AwsCredential { key_id: config.access_key_id, secret_key: config.secret_access_key, token };
        let bucket = AmazonS3Builder::new()
            .with_endpoint(endpoint.clone().map_or_else(aws, Ok)?)
            .with_allow_http(true)
            .with_region(region)
            .with_bucket_name(config.bucket)
            .with_credentials(Arc::new(StaticCredentialProvider::new(credential)))
            .with_disable_bulk_delete(true)
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
            .with_http_connector(Transport { client, secrets, stall_timeout })
            .build()
            .map_err(invalid_input)?;
        let prefix = Path::parse(config.prefix).map_err(invalid_input)?.to_string();
        let prefix = if prefix.is_empty() { prefix } else { prefix + "/" };
        Ok(Self { bucket, prefix, is_available: AtomicBool::new(false) })
    }

    fn key(&self, path: &str) -> io::Result<Path> {
        Path::parse(format!("{}{path}", self.prefix)).map_err(invalid_input)
    }

    fn relative_path(&self, key: &Path) -> Option<String> {
        key.as_ref().strip_prefix(&self.prefix).filter(|path| path.len() <= 255).map(str::to_owned)
    }

    fn list_pages(
        &self,
        prefix: &str,
        delimiter: Option<&'static str>,
        mut sink: impl FnMut(ListResult),
    ) -> io::Result<()> {
        let mut options = PaginatedListOptions { delimiter: delimiter.map(Into::into), ..Default::default() };
        let mut entry_count = 0;
        for _ in 0..LISTING_PAGES_MAX {
            let page = match self.request(|| self.bucket.list_paginated(Some(prefix), options.clone())) {
                // Servers that are backed by a file system may report a missing directory. Treat that as an empty
                // listing.
                Err(error) if error.kind() == ErrorKind::NotFound && options.page_token.is_none() => {
                    return Ok(());
                }
                page => page?,
            };
            entry_count += page.result.objects.len() + page.result.common_prefixes.len();
            sink(page.result);
            match page.page_token.filter(|token| !token.is_empty()) {
                None => return Ok(()),
                token if token == options.page_token || entry_count > LISTING_ENTRIES_MAX => break,
                token => options.page_token = token,
            }
        }
        Err(io::Error::other(format!(
            "the S3 server's listing repeats or exceeds {LISTING_ENTRIES_MAX} files"
        )))
    }

    /// Sends a request with retries, which is safe because all requests made here are idempotent.
    fn request<T, F: Future<Output = object_store::Result<T>>>(&self, send: impl Fn() -> F) -> io::Result<T> {
        let mut retries = 0;
        loop {
            // Shutting the runtime down closes the connection of a stalled attempt.
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let result = runtime.block_on(send());
            runtime.shutdown_background();
            let failure = match result {
                Ok(value) => {
                    self.is_available.store(true, Ordering::Relaxed);
                    return Ok(value);
                }
                Err(error) => Failure::from(error),
            };
            let retries_max = match (self.is_available.load(Ordering::Relaxed), failure.kind) {
                (false, ErrorKind::TimedOut) => 0,
                (false, _) | (true, ErrorKind::TimedOut) => REDUCED_RETRIES_MAX,
                (true, _) => RETRIES_MAX,
            };
            if !failure.is_transient || retries >= retries_max {
                self.is_available.store(!failure.is_transient, Ordering::Relaxed);
                return Err(io::Error::new(failure.kind, failure.message));
            }
            std::thread::sleep(RETRY_DELAY * (1 << retries));
            retries += 1;
        }
    }
}

impl Storage for S3Storage {
    fn list(&self, directory: &str) -> io::Result<Vec<StoredFile>> {
        let mut files = Vec::new();
        self.list_pages(&format!("{}{directory}/", self.prefix), None, |page| {
            for object in page.objects {
                files.extend(
                    self.relative_path(&object.location).map(|path| StoredFile { path, size: object.size }),
                );
            }
        })?;
        Ok(files)
    }

    fn read(&self, path: &str) -> io::Result<Bytes> {
        let key = self.key(path)?;
        self.request(|| async { self.bucket.get(&key).await?.bytes().await })
    }

    fn read_range(&self, path: &str, offset: u64, length: u64) -> io::Result<Bytes> {
        let key = self.key(path)?;
        self.request(|| self.bucket.get_range(&key, offset..offset.saturating_add(length)))
    }

    fn write(&self, path: &str, bytes: Bytes) -> io::Result<()> {
        let key = self.key(path)?;
        self.request(|| self.bucket.put(&key, bytes.clone().into())).map(drop)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let key = self.key(path)?;
        ignore_not_found(self.request(|| self.bucket.delete(&key))).map(drop)
    }
}

fn parse_endpoint(text: &str) -> io::Result<Url> {
    let is_plain = |url: &Url| matches!(url.scheme(), "http" | "https") && !text.contains(['@', '?', '#']);
    Url::parse(text)
        .ok()
        .filter(is_plain)
        .ok_or_else(|| invalid_input("the S3 endpoint must be a URL like https://HOST[:PORT]"))
}

/// The region in `s3.REGION.PROVIDER.com`.
fn region_of(hostname: &str) -> Option<&str> {
    let (region, provider) =
        hostname.strip_prefix("s3.")?.trim_start_matches("dualstack.").split_once('.')?;
    ["amazonaws.com", "backblazeb2.com", "wasabisys.com"].contains(&provider).then_some(region)
}

fn validate(name: &str, value: &str, is_allowed: fn(&u8) -> bool) -> io::Result<()> {
    if value.is_empty() || !value.as_bytes().iter().all(is_allowed) {
        return Err(invalid_input(format!("{name} is missing or contains invalid characters")));
    }
    Ok(())
}

fn invalid_input(message: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::InvalidInput, printable(&message.to_string()))
}
