//! Runs a build for buildx.

use super::messages::{Any, RpcStatus, SolveResponse, StatusResponse};
use super::options::{Options, unsupported_policy};
use super::progress::Progress;
use super::{Directory, agents};
use crate::build::archive::Archive;
use crate::build::run::{Build, Event, describe};
use crate::build::sources::{Context, Sources};
use crate::build::{Builds, IGNORE_FILE, missing_dockerfile};
use crate::{Client, Failure, pb};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use prost::Message as _;
use rswarm_formats::terminal::escape;
use serde_json::json;
use tokio::sync::mpsc;
use tonic::{Code, Status};

/// The largest Dockerfile that is included in an error's details, which must fit into HTTP/2 trailers.
const SOURCE_BYTES_MAX: usize = 64 << 10;

pub(super) async fn run(
    client: &Client,
    builds: &Builds,
    mut options: Options,
    updates: mpsc::Sender<StatusResponse>,
) -> Result<SolveResponse, Status> {
    let mut progress = Progress::new(options.session.clone(), updates);
    if !options.policy_session.is_empty()
        && builds.sessions.wait_for(&options.policy_session).await?.has_policy().await
    {
        return Err(unsupported_policy().into());
    }
    let sources = open_sources(client, builds, &mut options).await?;
    progress.report_dockerfile_loaded(&options.dockerfile).await;
    let source = options.start.dockerfile.clone();
    let mut build = Build::start(client, options.start, sources).await?;
    let result = loop {
        match build.next().await {
            Event::Step(step) => progress.step(step).await,
            Event::Log { step, lines } => progress.log(step, lines).await,
            Event::Warning(warning) => progress.warn(describe(&options.dockerfile, &[warning])).await,
            Event::Finished(result) => break result,
        }
    };
    let image = result.map_err(|failure| error_status(&options.dockerfile, &source, &failure))?;
    progress.report_image_written(&image).await;
    let metadata = [
        ("containerimage.digest", image.digest),
        ("containerimage.config.digest", image.image_id),
        ("image.name", image.tags.join(",")),
    ];
    Ok(SolveResponse { metadata: metadata.map(|(key, value)| (key.to_owned(), value)).into() })
}

/// Opens the client's build contexts, and adds the Dockerfile and SSH agent IDs to `options.start`.
async fn open_sources(client: &Client, builds: &Builds, options: &mut Options) -> Result<Sources, Failure> {
    let session = builds.sessions.wait_for(&options.session).await?;
    let mut main = match &options.upload {
        Some(id) => Context::Archive(Archive::receive(builds, client, session.pull_upload(id)?).await?),
        None => Context::Directory(open_directory(builds, options, "context", &session.shared_key).await?),
    };
    let name = &options.dockerfile;
    options.start.dockerfile = match (&mut main, options.dockerfile_directory.as_deref()) {
        (Context::Archive(archive), None) => archive.dockerfile(name).await?,
        (main, directory) => {
            let directory = open_directory(builds, options, directory.unwrap_or("dockerfile"), "").await?;
            if let Context::Directory(main) = main {
                main.excludes = directory.read_excludes(&format!("{name}{IGNORE_FILE}")).await?;
            }
            directory.read_text(name).await?.ok_or_else(|| missing_dockerfile(name))?
        }
    };
    options.start.ssh_ids = agents::forwarded_agent_ids(&session, &options.start).await?;
    let mut sources =
        Sources { contexts: [(String::new(), main)].into(), session: Some(session), ..Default::default() };
    for (context, name) in &options.directories {
        let shared_key = options.shared_keys.get(context).map_or("", String::as_str);
        let directory = open_directory(builds, options, name, shared_key).await?;
        sources.contexts.insert(context.clone(), Context::Directory(directory));
    }
    Ok(sources)
}

async fn open_directory(
    builds: &Builds,
    options: &Options,
    name: &str,
    shared_key: &str,
) -> Result<Box<Directory>, Failure> {
    let session = builds.sessions.wait_for(options.sessions.get(name).unwrap_or(&options.session)).await?;
    let mut directory = Directory::new(session, name.to_owned(), builds.hashes.clone());
    // Prefix the key with the directory's name in this build: buildx's shared key includes only the last path
    // component, which two contexts can have in common.
    if !shared_key.is_empty() {
        directory.shared_key = format!("{name}:{shared_key}");
    }
    directory.no_cache = options.start.no_cache;
    Ok(Box::new(directory))
}

/// An error with the details from which buildx prints an excerpt of the Dockerfile.
fn error_status(name: &str, source: &[u8], failure: &pb::BuildFailure) -> Status {
    let message = describe(name, &failure.errors);
    let Some(error) =
        failure.errors.first().filter(|error| error.line > 0 && source.len() <= SOURCE_BYTES_MAX)
    else {
        return Status::unknown(message);
    };
    let source = escape(&String::from_utf8_lossy(source).replace("\r\n", "\n"));
    let location = json!({
        "info": { "filename": escape(name), "data": BASE64_STANDARD.encode(source) },
        "ranges": [{ "start": { "line": error.line }, "end": { "line": error.end_line.max(error.line) } }],
    });
    let detail = Any {
        type_url: "github.com/moby/buildkit/errdefs.Source+json".into(),
        value: location.to_string().into(),
    };
    let status = RpcStatus { code: Code::Unknown.into(), message: message.clone(), details: vec![detail] };
    Status::with_details(Code::Unknown, message, status.encode_to_vec().into())
}
