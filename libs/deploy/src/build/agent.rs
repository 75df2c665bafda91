//! Forwards SSH agent requests from build steps. Steps can list keys and sign with them, but not change the agent.

use crate::{Failure, pb};
use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

/// The maximum size of an SSH agent message, as in OpenSSH.
const MESSAGE_BYTES_MAX: u32 = 256 << 10;
const CONNECTIONS_MAX: usize = 128;
/// The prefixes of the SSH agent messages that are forwarded: `REQUEST_IDENTITIES`, `SIGN_REQUEST`, and the extension
/// that destination-restricted keys need.
const ALLOWED_MESSAGE_PREFIXES: [&[u8]; 3] = [&[11], &[13], b"\x1b\0\0\0\x18session-bind@openssh.com"];
const SSH_AGENT_FAILURE: &[u8] = &[5];

#[derive(Default)]
pub struct Agents {
    sockets: BTreeMap<String, PathBuf>,
    idle: RefCell<BTreeMap<(String, u64), UnixStream>>,
}

impl Agents {
    pub fn new(sockets: BTreeMap<String, Option<PathBuf>>) -> Result<Self> {
        let mut agents = Self::default();
        for (id, path) in sockets {
            let failure = |reason: String| {
                Failure::general(format!("cannot forward the SSH agent `{id}`: {reason}"))
                    .with_help("run `eval $(ssh-agent) && ssh-add KEY`, and pass `--ssh ID` without a path")
            };
            let path = path
                .or_else(|| std::env::var_os("SSH_AUTH_SOCK").filter(|it| !it.is_empty()).map(PathBuf::from));
            let path = path.ok_or_else(|| failure("SSH_AUTH_SOCK is not set".into()))?;
            if !path.metadata().is_ok_and(|metadata| metadata.file_type().is_socket()) {
                bail!(failure(format!("`{}` is not a socket", path.display())));
            }
            agents.sockets.insert(id, std::path::absolute(path)?);
        }
        Ok(agents)
    }

    /// The socket of the SSH agent with the ID `default`, which is used to fetch Git repositories.
    pub fn default_socket(&self) -> Option<&Path> {
        self.sockets.get("default").map(PathBuf::as_path)
    }

    /// Returns the agent's response, or `None` if the request closes its connection.
    pub async fn forward(&self, request: pb::BuildAgentRequest) -> Result<Option<Bytes>> {
        let pb::BuildAgentRequest { ssh_id, connection, message } = request;
        let socket = self
            .sockets
            .get(&ssh_id)
            .with_context(|| format!("pass `--ssh {ssh_id}` to forward the agent"))?;
        if !message.is_empty() && !ALLOWED_MESSAGE_PREFIXES.iter().any(|start| message.starts_with(start)) {
            return Ok(Some(SSH_AGENT_FAILURE.into()));
        }
        let key = (ssh_id, connection);
        let stream = self.idle.borrow_mut().remove(&key);
        let mut stream = match stream {
            _ if message.is_empty() => return Ok(None),
            Some(stream) => stream,
            None if self.idle.borrow().len() >= CONNECTIONS_MAX => {
                bail!("{CONNECTIONS_MAX} connections are already open")
            }
            None => UnixStream::connect(socket).await?,
        };
        stream.write_u32(message.len().try_into()?).await?;
        stream.write_all(&message).await?;
        let length = stream.read_u32().await?;
        ensure!(
            length <= MESSAGE_BYTES_MAX,
            "the agent's response is larger than {} KiB",
            MESSAGE_BYTES_MAX >> 10
        );
        let mut response = vec![0; length as usize];
        stream.read_exact(&mut response).await?;
        self.idle.borrow_mut().insert(key, stream);
        Ok(Some(response.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn steps_can_use_keys_but_not_remove_them() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("agent");
        let listener = tokio::net::UnixListener::bind(&path).unwrap();
        let echo = tokio::spawn(async move {
            let (mut reader, mut writer) = listener.accept().await.unwrap().0.into_split();
            tokio::io::copy(&mut reader, &mut writer).await.unwrap()
        });
        let agents = Agents::new([("a".into(), Some(path))].into()).unwrap();
        for (message, response) in
            [(vec![11], Some(11)), (vec![19], Some(5)), (vec![13], Some(13)), (vec![], None)]
        {
            let request =
                pb::BuildAgentRequest { ssh_id: "a".into(), connection: 1, message: message.into() };
            assert_eq!(agents.forward(request).await.unwrap().map(|bytes| bytes[0]), response);
        }
        assert_eq!(echo.await.unwrap(), 10);
    }
}
