//! `rswarm port-forward web.1 8080:80`

use super::{input_message, open_task_stream};
use crate::stack::short_names::expand_to_task;
use crate::{Client, Context, IntoMessage, pb};
use anyhow::{Context as _, Result, bail};
use rswarm_proto::v1::enter_input::What as Input;
use rswarm_proto::v1::enter_open::StreamKind;
use rswarm_proto::v1::enter_output::What as Output;
use std::io::Write as _;
use std::net::IpAddr;
use std::str::FromStr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

/// Maximum number of bytes per read.
const CHUNK_BYTES: usize = 32 * 1024;

/// Forward local ports to a running task
#[derive(Debug, clap::Args)]
pub struct PortForward {
    /// Address to listen on
    #[arg(long, value_name = "IP", default_value = "127.0.0.1")]
    address: IpAddr,
    /// Task name (such as `web.1`), ID or ID prefix, or a service to use its first running task
    task: String,
    /// Local and task port; a local port of 0 picks a free one, and a single number is used for both
    #[arg(required = true, value_name = "[LOCAL:]REMOTE")]
    ports: Vec<PortMapping>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PortMapping {
    local: u16,
    remote: u16,
}

impl FromStr for PortMapping {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (local, remote) = text.split_once(':').unwrap_or((text, text));
        let port = |text: &str| text.parse::<u16>().map_err(|_| format!("`{text}` is not a port"));
        match (port(local)?, port(remote)?) {
            (_, 0) => Err("the remote port must not be 0".into()),
            (local, remote) => Ok(Self { local, remote }),
        }
    }
}

impl PortForward {
    /// Runs until interrupted.
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let task = expand_to_task(cx, &mut client, &self.task).await?;
        // Check that the task exists, so that an error appears immediately and not on the first connection.
        super::request_task_action(&mut client, &task, pb::task_action_request::What::Top).await?;
        let (problem, mut problems) = mpsc::channel::<String>(16);
        for PortMapping { local, remote } in self.ports {
            let listener = TcpListener::bind((self.address, local)).await;
            let listener = listener.with_context(|| format!("cannot listen on {}:{local}", self.address))?;
            writeln!(cx.out, "Forwarding from {} -> {remote}", listener.local_addr()?)?;
            tokio::spawn(listen(listener, client.clone(), task.clone(), remote, problem.clone()));
        }
        cx.out.flush()?;
        while let Some(problem) = problems.recv().await {
            writeln!(cx.err, "{problem}")?;
        }
        Ok(())
    }
}

async fn listen(
    listener: TcpListener,
    client: Client,
    task: String,
    port: u16,
    problem: mpsc::Sender<String>,
) {
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                let _ = problem.send(format!("cannot accept a connection: {error}")).await;
                // Back off: the process has probably run out of file descriptors, so other connections must close
                // first.
                tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                continue;
            }
        };
        let client = client.clone();
        let task = task.clone();
        let problem = problem.clone();
        tokio::spawn(async move {
            if let Err(error) = forward_connection(stream, client, &task, port).await {
                let _ = problem.send(format!("{error:#}")).await;
            }
        });
    }
}

async fn forward_connection(stream: TcpStream, mut client: Client, task: &str, port: u16) -> Result<()> {
    let stream_options = StreamKind::Forward(pb::ForwardStream { port: port.into() });
    let (sender, mut output) = open_task_stream(&mut client, task, stream_options).await?;
    let (mut reader, mut writer) = stream.into_split();
    let inward = tokio::spawn(async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(count @ 1..) = reader.read(&mut buffer).await {
            let data = bytes::Bytes::copy_from_slice(&buffer[..count]);
            if sender.send(input_message(Input::Data(data))).await.is_err() {
                return;
            }
        }
        let _ = sender.send(input_message(Input::End(true))).await;
        // The response may still be arriving, so keep the stream open until the remote side closes it.
        sender.closed().await;
    });
    let outward = async {
        while let Some(message) = output.message().await.into_message()? {
            match message.what {
                Some(Output::Stdout(bytes)) if writer.write_all(&bytes).await.is_err() => return Ok(()),
                Some(Output::End(_)) => {
                    let _ = writer.shutdown().await;
                }
                Some(Output::Failed(failed)) => bail!("{}", failed.message),
                _ => {}
            }
        }
        Ok(())
    };
    let result = outward.await;
    inward.abort();
    result.with_context(|| task.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_a_pair_or_one_for_both() {
        let parsed = |text: &str| text.parse::<PortMapping>().map(|ports| (ports.local, ports.remote)).ok();
        assert_eq!(parsed("8080:80"), Some((8080, 80)));
        assert_eq!(parsed("80"), Some((80, 80)));
        assert_eq!(parsed("0:80"), Some((0, 80)));
        for text in ["80:0", "x:80", "80:", "70000"] {
            assert_eq!(parsed(text), None, "{text}");
        }
    }
}
