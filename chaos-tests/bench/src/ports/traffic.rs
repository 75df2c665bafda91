//! The server and the clients. A request is one byte that selects the response. Neither side does any other work,
//! which is the worst case for a proxy.

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

const DURATION: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(30);
const CLIENTS: usize = 64;
const RESPONSE_BYTES: usize = 1 << 10;
const CHUNK_BYTES: usize = 128 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// One endless response.
    Bulk,
    /// Requests on open connections.
    Requests,
    /// One request for each connection, which the server then closes.
    Connections,
}

/// Serves until it is dropped.
pub struct Server(Option<Runtime>);

impl Server {
    pub fn start(listeners: Vec<std::net::TcpListener>) -> Result<Self> {
        listeners.iter().try_for_each(|listener| listener.set_nonblocking(true))?;
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        for listener in listeners {
            runtime.spawn(accept(listener));
        }
        Ok(Self(Some(runtime)))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

pub async fn wait_until_served(address: SocketAddr) -> Result<()> {
    let retry = async {
        while request_once(address).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TIMEOUT, retry).await.with_context(|| format!("{address} does not respond"))
}

/// Returns Gbit/s for [`Load::Bulk`], and otherwise requests per second. Blocks.
pub fn measure(load: Load, address: SocketAddr) -> Result<f64> {
    Builder::new_current_thread().enable_all().build()?.block_on(async {
        let until = Instant::now() + DURATION;
        let clients = (0..if load == Load::Bulk { 1 } else { CLIENTS }).map(|_| client(load, address, until));
        let counts = timeout(TIMEOUT, try_join_all(clients)).await.context("a client timed out")??;
        let rate = counts.iter().sum::<usize>() as f64 / DURATION.as_secs_f64();
        Ok(if load == Load::Bulk { rate * 8e-9 } else { rate })
    })
}

/// Returns the number of bytes or responses.
async fn client(load: Load, address: SocketAddr, until: Instant) -> Result<usize> {
    let mut count = 0;
    match load {
        Load::Bulk => {
            let mut stream = TcpStream::connect(address).await?;
            let mut buffer = vec![0; CHUNK_BYTES];
            stream.write_u8(load as u8).await?;
            while Instant::now() < until {
                count += stream.read_exact(&mut buffer).await?;
            }
        }
        Load::Requests => {
            let mut stream = TcpStream::connect(address).await?;
            while Instant::now() < until {
                stream.write_u8(load as u8).await?;
                stream.read_exact(&mut [0; RESPONSE_BYTES]).await?;
                count += 1;
            }
        }
        Load::Connections => {
            while Instant::now() < until {
                request_once(address).await?;
                count += 1;
            }
        }
    }
    Ok(count)
}

async fn request_once(address: SocketAddr) -> Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_u8(Load::Connections as u8).await?;
    let length = stream.read_to_end(&mut Vec::with_capacity(RESPONSE_BYTES * 2)).await?;
    ensure!(length == RESPONSE_BYTES, "{address} sent {length} of {RESPONSE_BYTES} bytes");
    Ok(())
}

async fn accept(listener: std::net::TcpListener) -> io::Result<()> {
    let listener = TcpListener::from_std(listener)?;
    loop {
        tokio::spawn(serve(listener.accept().await?.0));
    }
}

async fn serve(mut stream: TcpStream) -> io::Result<()> {
    loop {
        let request = stream.read_u8().await?;
        if request == Load::Bulk as u8 {
            let chunk = vec![1; CHUNK_BYTES];
            loop {
                stream.write_all(&chunk).await?;
            }
        }
        stream.write_all(&[1; RESPONSE_BYTES]).await?;
        if request == Load::Connections as u8 {
            return Ok(());
        }
    }
}
