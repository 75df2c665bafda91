//! Reads the stacks of git repositories. Each operation runs in a new confined process, so the daemon parses neither
//! git's formats nor Compose files. Dropping a future kills its process.

mod child;
mod commit;
mod process;
mod protocol;
mod relay;
mod sandbox;

pub use child::dispatch;
pub use commit::Commit;
pub use protocol::{FetchRequest, Outcome};
pub use rswarm_formats::files::repository::{
    ErrorKind, Format, Layout, PrepareOptions, SourceError, StackSource,
};
pub use rswarm_git::{Head, Remote, Revision};

use bytes::Bytes;
use process::{run_child, sanitize};
use prost::Message as _;
use protocol::{Job, Reading};
use rswarm_control::leader::sync::SourceObject;
use rswarm_formats::files::repository::LocatedObject;
use rswarm_git::{AllowedSigners, Paths, is_object_id};
use rswarm_proto::v1 as pb;
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;

const WARNINGS_MAX: usize = 50;

/// Starts the processes that read repositories.
#[derive(Clone, Debug)]
pub struct Sources {
    cgroup: String,
}

/// A stack that has been read.
#[derive(Clone, Debug)]
pub struct PreparedStack {
    /// What it declares. That comes from the sandbox, so it must be validated like any client's request.
    pub declared: Declared,
    /// The notes and warnings that `stack deploy` or `apply` would print.
    pub warnings: Vec<String>,
}

/// The contents of a stack.
#[derive(Clone, Debug)]
pub enum Declared {
    /// The request that `stack deploy` would send, with names that have no namespace prefix. Its secret and config data,
    /// files and images are already in the cluster.
    Set(Box<pb::DeclaredSet>),
    /// Kubernetes objects.
    Objects(Vec<SourceObject>),
}

impl Declared {
    fn decode(options: &PrepareOptions, encoded: Bytes) -> anyhow::Result<Self> {
        if options.format == Format::Compose {
            let set = pb::DeclaredSet::decode(encoded)?;
            let set = pb::DeclaredSet { owner: options.name.clone(), origin: sanitize(&set.origin), ..set };
            return Ok(Self::Set(Box::new(set)));
        }
        let objects: Vec<LocatedObject> = serde_json::from_slice(&encoded)?;
        let objects = objects
            .into_iter()
            .map(|object| SourceObject { json: object.json, location: sanitize(&object.location) });
        Ok(Self::Objects(objects.collect()))
    }
}

impl Sources {
    /// Creates a launcher for sync processes. They share a cgroup below `cgroup_parent`, which the first process
    /// creates.
    pub fn new(cgroup_parent: &str) -> Self {
        Self { cgroup: format!("{cgroup_parent}/sync") }
    }

    /// Finds the newest commit.
    pub async fn poll(&self, remote: &Remote, revision: &Revision) -> Result<Head, SourceError> {
        let job = Job::Poll(remote.clone(), revision.clone());
        let (head, _) = run_child::<Head>(&self.cgroup, job, &[], None).await?;
        if !is_object_id(&head.object) || !is_object_id(&head.commit) {
            return Err(ErrorKind::Unavailable.error("the server sent an invalid commit ID"));
        }
        Ok(Head { reference: sanitize(&head.reference), ..head })
    }

    /// Downloads the selected directory of a commit. [`Commit::read`] adds what a job needs beyond that.
    pub async fn fetch(&self, request: FetchRequest) -> Result<Commit, SourceError> {
        Commit::fetch(&self.cgroup, request).await
    }

    /// Lists the stacks in a commit's files. It is an error if there are none.
    pub async fn discover(
        &self,
        files: &[u8],
        layout: &Layout,
    ) -> Result<Outcome<Vec<StackSource>>, SourceError> {
        let job = Job::Discover(layout.clone());
        self.read_files(job, files, None, |stacks: Vec<StackSource>, _| {
            let stacks = stacks.into_iter().map(|StackSource { directory, name, format }| StackSource {
                format,
                directory: sanitize(&directory),
                name: name.map(|name| sanitize(&name)).map_err(|error| sanitize(&error)),
            });
            Ok(stacks.collect())
        })
        .await
    }

    /// Runs all steps of `stack deploy` except the final apply request: parsing, uploading files and building images.
    /// `api` is a daemon connection with the sync's identity.
    pub async fn prepare(
        &self,
        files: &[u8],
        layout: &Layout,
        options: &PrepareOptions,
        api: UnixStream,
    ) -> Result<Outcome<PreparedStack>, SourceError> {
        let job = Job::Prepare(layout.clone(), options.clone());
        self.read_files(job, files, Some(api), |warnings: Vec<String>, encoded| {
            Ok(PreparedStack {
                declared: Declared::decode(options, encoded)
                    .map_err(|error| ErrorKind::Invalid.error(error))?,
                warnings: warnings.iter().take(WARNINGS_MAX).map(|warning| sanitize(warning)).collect(),
            })
        })
        .await
    }

    /// Runs a job on a commit's files. `parse` gets the result and the attachment of a job that is done.
    async fn read_files<R: DeserializeOwned, T>(
        &self,
        job: Job,
        files: &[u8],
        api: Option<UnixStream>,
        parse: impl FnOnce(R, Bytes) -> Result<T, SourceError>,
    ) -> Result<Outcome<T>, SourceError> {
        let (reading, attachment) = run_child::<Reading<R>>(&self.cgroup, job, &[files], api).await?;
        match reading {
            Reading::Done(result) => parse(result, attachment).map(Outcome::Done),
            Reading::NeedsFiles => Paths::decode(&attachment)
                .map(Outcome::Needs)
                .map_err(|error| ErrorKind::Invalid.error(error)),
        }
    }

    /// Kills the remaining processes, and removes their cgroup.
    pub async fn stop(&self) {
        let cgroup = self.cgroup.clone();
        let _ = tokio::task::spawn_blocking(move || rswarm_base::sandbox::remove_cgroup(&cgroup)).await;
    }
}

/// Checks the text of an SSH `allowed_signers` file.
pub fn check_allowed_signers(text: &str) -> anyhow::Result<()> {
    AllowedSigners::parse(text).map(drop)
}
