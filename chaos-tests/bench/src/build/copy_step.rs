//! The duration of a COPY step as the daemon reports it. The CLI rounds it to 0.1 s, so this is a minimal client.

use anyhow::{Context, Result, bail};
use pb::build_input::Kind as Input;
use pb::build_output::Kind as Output;
use pb::build_request::Kind as Request;
use rswarm_client::Client;
use rswarm_proto::v1 as pb;
use std::io::Read as _;

/// Builds with a context of new random files of under 1 MiB, and returns the milliseconds of its COPY step.
pub async fn measure(client: &Client, files: usize, size: u64) -> Result<f64> {
    let (sender, mut receiver) = tokio::sync::mpsc::channel(2);
    let send =
        async |kind| sender.send(pb::BuildInput { kind: Some(kind) }).await.context("the build has ended");
    send(Input::Start(pb::BuildStart { dockerfile: super::COPY_DOCKERFILE.into(), ..Default::default() }))
        .await?;
    let inputs = futures_util::stream::poll_fn(move |cx| receiver.poll_recv(cx));
    let mut outputs = client.builds().build(inputs).await?.into_inner();
    let mut elapsed_ms = None;
    loop {
        match outputs.message().await?.context("the build ended without a result")?.kind {
            Some(Output::Request(pb::BuildRequest { id, kind })) => {
                let mut last = pb::BuildReply { id, is_last: true, ..Default::default() };
                if let Some(Request::Files(request)) = kind {
                    for _ in request.paths {
                        let chunks = vec![tokio::task::block_in_place(|| random_file(size))?];
                        send(Input::Reply(pb::BuildReply { id, chunks, ..Default::default() })).await?;
                    }
                } else if let Some(Request::List(_)) = kind {
                    let entry =
                        |path| pb::BuildContextEntry { path, mode: 0o644, size, ..Default::default() };
                    last.entries = (0..files).map(|number| entry(format!("data/{number}").into())).collect();
                }
                send(Input::Reply(last)).await?;
            }
            Some(Output::Step(step)) if step.name.contains("COPY") => {
                elapsed_ms = Some(step.elapsed_us as f64 / 1e3)
            }
            Some(Output::Result(_)) => return elapsed_ms.context("the build had no COPY step"),
            Some(Output::Failure(failure)) => bail!("the build failed: {:?}", failure.errors),
            _ => {}
        }
    }
}

fn random_file(size: u64) -> Result<pb::BuildFileChunk> {
    let mut data = Vec::new();
    std::fs::File::open("/dev/urandom")?.take(size).read_to_end(&mut data)?;
    Ok(pb::BuildFileChunk { data: data.into(), is_last: true })
}
