//! Messages between the daemon and its gateway: JSON with a four-byte length prefix.

use anyhow::{Context as _, Result, ensure};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

/// The maximum message size. A routing table of 10,000 services with their labels is about 20 MB.
const BYTES_MAX: usize = 256 << 20;

/// Sends a message.
pub async fn send(stream: &mut UnixStream, message: &impl Serialize) -> Result<()> {
    let bytes = serde_json::to_vec(message)?;
    let length = u32::try_from(bytes.len()).context("the message is too long")?;
    stream.write_u32(length).await?;
    stream.write_all(&bytes).await?;
    Ok(())
}

/// Receives the next message. Returns `None` for an empty message.
pub async fn receive<T: DeserializeOwned>(stream: &mut UnixStream) -> Result<Option<T>> {
    let length = stream.read_u32().await? as usize;
    ensure!(length <= BYTES_MAX, "a message of {length} bytes is too long");
    if length == 0 {
        return Ok(None);
    }
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).await?;
    Ok(Some(
        serde_json::from_slice(&bytes)
            .context("cannot parse a message between the daemon and the gateway")?,
    ))
}
