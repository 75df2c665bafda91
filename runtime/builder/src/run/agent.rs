//! Forwards a step's SSH agent socket to the client. Each message of the protocol (draft-ietf-sshm-ssh-agent, section 3)
//! starts with its length, and gets exactly one response.

use std::fs;
use std::io;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context as _, Result, ensure};
use futures_util::{TryStreamExt as _, future, stream};
use rswarm_dockerfile::Permissions;
use rswarm_proto::v1 as pb;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};

use crate::cache::{Cache, TempPath};
use crate::files::descriptor_path;
use crate::session::{Request, Session};

/// The maximum size of an SSH agent message, as in OpenSSH.
const MESSAGE_BYTES_MAX: u32 = 256 << 10;
const CONNECTIONS_MAX: usize = 32;

pub struct AgentSocket {
    pub path: PathBuf,
    ssh_id: String,
    listener: UnixListener,
    _directory: TempPath,
}

impl AgentSocket {
    pub fn listen(cache: &Cache, ssh_id: &str, permissions: Permissions) -> Result<Self> {
        let directory = cache.temp_directory()?;
        // Bind through `/proc/self/fd`, because the real path may be too long for a Unix socket address.
        let opened = fs::File::open(&directory.0)?;
        let listener = UnixListener::bind(descriptor_path(&opened).join("agent"))?;
        let path = directory.0.join("agent");
        chown(&path, Some(permissions.uid), Some(permissions.gid))?;
        fs::set_permissions(&path, fs::Permissions::from_mode(permissions.mode))?;
        Ok(Self { path, ssh_id: ssh_id.into(), listener, _directory: directory })
    }
}

/// Relays connections on the SSH agent sockets to the client. Returns only if accepting a connection fails.
pub async fn serve(session: &Session, sockets: &[AgentSocket]) -> io::Error {
    let servers = sockets.iter().map(|socket| {
        let connections = stream::poll_fn(|context| socket.listener.poll_accept(context).map(Some));
        connections.try_for_each_concurrent(CONNECTIONS_MAX, move |(stream, _)| async move {
            relay(session, &socket.ssh_id, stream).await;
            Ok(())
        })
    });
    match future::try_join_all(servers).await {
        Ok(_) => future::pending().await,
        Err(error) => error,
    }
}

async fn relay(session: &Session, ssh_id: &str, mut stream: UnixStream) {
    static NEXT_CONNECTION: AtomicU64 = AtomicU64::new(1);
    let connection = NEXT_CONNECTION.fetch_add(1, Ordering::Relaxed);
    let forward = |message: Vec<u8>| {
        session.request_value(Request::Agent(pb::BuildAgentRequest {
            ssh_id: ssh_id.into(),
            connection,
            message: message.into(),
        }))
    };
    let mut exchange = async || {
        let length = stream.read_u32().await?;
        ensure!((1..=MESSAGE_BYTES_MAX).contains(&length), "invalid SSH agent message length");
        let mut message = vec![0; length as usize];
        stream.read_exact(&mut message).await?;
        let response = forward(message).await?.context("the agent closed the connection")?;
        Ok(stream.write_all(&[&(response.len() as u32).to_be_bytes(), &response[..]].concat()).await?)
    };
    while exchange().await.is_ok() {}
    let _ = forward(Vec::new()).await;
}
