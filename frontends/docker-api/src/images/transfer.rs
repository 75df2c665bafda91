//! Pulls, pushes, loads and saves images.

use super::join_reference;
use super::view::repository_and_tag;
use crate::{Api, Call, Failure, Reply, pb, registry_auth};
use bytes::Bytes;
use serde_json::{Value as Json, json};
use std::io;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// The number of chunks buffered for a slow client.
const CHANNEL_CAPACITY: usize = 16;

/// Builds the final progress messages of a transfer.
type FinalLines = fn(&pb::ImageProgress) -> Vec<Json>;

pub(crate) async fn pull(api: &Api, call: &Call) -> Result<Reply, Failure> {
    if !call.query("fromSrc").is_empty() {
        return Err(Failure::unsupported(
            "rswarm does not import file systems: build an image with `FROM scratch` and `ADD ARCHIVE /`",
        ));
    }
    let repository = call.query("fromImage");
    let tag = call.query("tag");
    let reference = join_reference(repository, tag);
    let platform = call.query("platform").to_owned();
    let request = pb::PullImageRequest { reference, platform, credentials: credentials(call)? };
    let steps = api.client().local.pull_image(request).await?.into_inner();
    let first = json!({ "status": format!("Pulling from {repository}"), "id": tag });
    Ok(stream_progress(first, steps, |last| {
        let digest = json!({ "status": format!("Digest: {}", last.digest) });
        vec![digest, json!({ "status": format!("Status: {}", last.status) })]
    }))
}

pub(crate) async fn push(api: &Api, call: &Call, name: &str) -> Result<Reply, Failure> {
    let reference = join_reference(name, call.query("tag"));
    let request = pb::PushImageRequest { reference, credentials: credentials(call)? };
    let steps = api.client().local.push_image(request).await?.into_inner();
    let first = json!({ "status": format!("The push refers to repository [{name}]") });
    Ok(stream_progress(first, steps, |last| {
        let (_, tag) = repository_and_tag(&last.reference);
        let progress_lines =
            json!({ "status": format!("{tag}: digest: {} size: {}", last.digest, last.total) });
        let aux = json!({ "aux": { "Tag": tag, "Digest": last.digest, "Size": last.total } });
        vec![progress_lines, aux]
    }))
}

/// The client's credentials for the image's registry; empty if it has none.
fn credentials(call: &Call) -> Result<Bytes, Failure> {
    let credentials = registry_auth::read(&call.headers)?;
    Ok(credentials.map(|json| json.to_string().into()).unwrap_or_default())
}

/// Streams a transfer's progress as newline-delimited JSON.
fn stream_progress(first: Json, mut steps: Streaming<pb::ImageProgress>, last: FinalLines) -> Reply {
    let (sender, receiver) = mpsc::channel::<io::Result<Bytes>>(CHANNEL_CAPACITY);
    tokio::spawn(async move {
        let mut lines = vec![first];
        let mut is_finished = false;
        loop {
            for line in lines.drain(..) {
                if sender.send(Ok(format!("{line}\r\n").into())).await.is_err() {
                    return;
                }
            }
            if is_finished {
                return;
            }
            let step = tokio::select! {
                () = sender.closed() => return,
                step = steps.message() => step,
            };
            (lines, is_finished) = progress_lines(step, last);
        }
    });
    Reply::stream("application/json", receiver)
}

/// The lines for a progress update, and whether it is the last one.
fn progress_lines(step: Result<Option<pb::ImageProgress>, Status>, last: FinalLines) -> (Vec<Json>, bool) {
    match step {
        Ok(Some(step)) if !step.digest.is_empty() => (last(&step), true),
        Ok(Some(step)) => {
            let detail = match step.total {
                0 => json!({}),
                total => json!({ "current": step.current, "total": total }),
            };
            (vec![json!({ "status": step.status, "progressDetail": detail, "id": step.id })], false)
        }
        Ok(None) => (Vec::new(), true),
        Err(status) => (vec![error_line(&status.into())], true),
    }
}

fn error_line(failure: &Failure) -> Json {
    json!({ "errorDetail": { "message": failure.message }, "error": failure.message })
}

pub(crate) async fn load(api: &Api, call: &mut Call) -> Result<Reply, Failure> {
    let mut body = call.body().ok_or_else(|| Failure::invalid("the request body must be a tar archive"))?;
    let (sender, chunks) = mpsc::channel(CHANNEL_CAPACITY);
    let feeder = tokio::spawn(async move {
        while let Some(data) = body.next().await? {
            if sender.send(pb::LoadImageChunk { data }).await.is_err() {
                break;
            }
        }
        Ok::<(), Failure>(())
    });
    let loaded = api.client().local.load_image(ReceiverStream::new(chunks)).await;
    // A client-side error takes precedence, because the daemon only saw a truncated archive.
    if let Ok(Err(failure)) = feeder.await {
        return Err(failure);
    }
    let line = |name: &String| format!("{}\r\n", json!({ "stream": format!("Loaded image: {name}\n") }));
    let lines: String = match loaded.map_err(Failure::from) {
        Ok(loaded) => loaded.into_inner().references.iter().map(line).collect(),
        // As in Docker, report an invalid archive in the response body rather than with an error status.
        Err(failure) if failure.status == http::StatusCode::BAD_REQUEST => {
            format!("{}\r\n", error_line(&failure))
        }
        Err(failure) => return Err(failure),
    };
    let (sender, receiver) = mpsc::channel(1);
    // Cannot fail: the channel is empty and the receiver is alive.
    let _ = sender.send(Ok(lines.into())).await;
    Ok(Reply::stream("application/json", receiver))
}

pub(crate) async fn save(api: &Api, names: Vec<String>) -> Result<Reply, Failure> {
    let mut client = api.client();
    // Check first: once the archive has started, a missing or unexportable image can no longer be reported.
    super::fetch_details(&mut client, names.clone()).await?;
    let mut chunks = client.local.save_images(pb::SaveImagesRequest { names }).await?.into_inner();
    let first = chunks.message().await?;
    let (sender, receiver) = mpsc::channel::<io::Result<Bytes>>(CHANNEL_CAPACITY);
    tokio::spawn(async move {
        let mut chunk: Result<_, Status> = Ok(first);
        loop {
            let part = match chunk {
                Ok(Some(chunk)) => Ok(chunk.data),
                Ok(None) => return,
                Err(status) => Err(io::Error::other(status.message().to_owned())),
            };
            let failed = part.is_err();
            if sender.send(part).await.is_err() || failed {
                return;
            }
            chunk = tokio::select! {
                () = sender.closed() => return,
                chunk = chunks.message() => chunk,
            };
        }
    });
    Ok(Reply::stream("application/x-tar", receiver))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_and_errors_are_written_as_docker_does() {
        let step = pb::ImageProgress {
            id: "ab".into(),
            status: "Downloading".into(),
            current: 3,
            total: 9,
            ..Default::default()
        };
        let last: FinalLines = |last| vec![json!(last.digest)];
        let progress_lines = |step| progress_lines(step, last);
        let line =
            json!({ "status": "Downloading", "progressDetail": { "current": 3, "total": 9 }, "id": "ab" });
        assert_eq!(progress_lines(Ok(Some(step.clone()))), (vec![line], false));
        let end = pb::ImageProgress { digest: "sha256:cd".into(), ..step };
        assert_eq!(progress_lines(Ok(Some(end))), (vec![json!("sha256:cd")], true));
        let (lines, ended) = progress_lines(Err(Status::failed_precondition("no such image")));
        assert_eq!((lines[0]["errorDetail"]["message"].as_str(), ended), (Some("no such image"), true));
    }
}
