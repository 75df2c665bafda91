//! Traffic between two network namespaces: TCP streams at full speed, small sequential round trips, and new
//! connections at a steady rate.

use anyhow::{Context, Result, anyhow};
use nix::sched::{CpuSet, sched_setaffinity};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, setsockopt, socket, sockopt::TcpCongestion};
use nix::unistd::Pid;
use rswarm_netoverlay::device::netns::Netns;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::thread;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

/// Bytes in one read or write of the stream.
const CHUNK_BYTES: usize = 256 << 10;
/// The size of a request and of its response, in bytes.
const REQUEST_BYTES: usize = 64;
/// The time limit of each operation.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The controlled conditions of bulk traffic; the rest is left to the kernel.
#[derive(Clone, Copy, Default)]
pub struct Conditions {
    /// The CPUs of the sender and of the receiver.
    pub cpus: Option<[CpuSet; 2]>,
    /// The congestion control of both ends.
    pub congestion_control: Option<&'static str>,
    /// The number of parallel streams in addition to the first.
    pub extra_streams: usize,
}

impl Conditions {
    /// Whether this kernel has the congestion control.
    pub fn are_supported(&self) -> bool {
        let socket = socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None);
        socket.is_ok_and(|socket| self.apply(&socket).is_ok())
    }

    fn apply(&self, end: &impl AsFd) -> Result<()> {
        let Some(name) = self.congestion_control else { return Ok(()) };
        setsockopt(end, TcpCongestion, &name.into())
            .with_context(|| format!("cannot use {name} as congestion control"))
    }

    /// Pins the calling thread, which is the sender (0) or the receiver (1), to its CPU.
    fn pin_thread(&self, end: usize) -> Result<()> {
        let Some(cpus) = &self.cpus else { return Ok(()) };
        sched_setaffinity(Pid::from_raw(0), &cpus[end]).context("cannot set the CPU affinity")
    }
}

/// The two ends of the traffic.
pub struct Endpoints {
    /// The client's namespace.
    pub from: Netns,
    /// The server's namespace.
    pub to: Netns,
    /// The server's address.
    pub address: Ipv4Addr,
}

impl Endpoints {
    fn connect(&self) -> Result<(TcpStream, TcpStream)> {
        let listener = self.to.run(|| TcpListener::bind((self.address, 0)))??;
        let to = listener.local_addr()?;
        let client = self.from.run(|| TcpStream::connect_timeout(&to, WAIT_TIMEOUT))?;
        let client = client.with_context(|| format!("cannot connect to {to}"))?;
        let (server, _) = listener.accept()?;
        for end in [&client, &server] {
            end.set_read_timeout(Some(WAIT_TIMEOUT))?;
            end.set_write_timeout(Some(WAIT_TIMEOUT))?;
            end.set_nodelay(true)?;
        }
        Ok((client, server))
    }

    /// Sends for `duration`. Returns the bytes that arrived, and the time that they took.
    pub fn send_bulk(&self, duration: Duration, conditions: &Conditions) -> Result<(u64, Duration)> {
        let streams: Result<Vec<_>> = (0..=conditions.extra_streams).map(|_| self.connect()).collect();
        let streams = streams?;
        for (client, server) in &streams {
            conditions.apply(client)?;
            conditions.apply(server)?;
        }
        thread::scope(|scope| {
            let started_at = Instant::now();
            let start = |(mut client, mut server): (TcpStream, TcpStream)| {
                let receiver = scope.spawn(move || -> Result<u64> {
                    conditions.pin_thread(1)?;
                    let mut buffer = vec![0; CHUNK_BYTES];
                    let mut received = 0;
                    loop {
                        match server.read(&mut buffer)? {
                            0 => return Ok(received),
                            length => received += length as u64,
                        }
                    }
                });
                // In a thread of its own, so that the caller stays free to run anywhere.
                let sender = scope.spawn(move || -> Result<()> {
                    conditions.pin_thread(0)?;
                    let chunk = vec![0x5a; CHUNK_BYTES];
                    while started_at.elapsed() < duration {
                        client.write_all(&chunk).context("cannot write to the stream")?;
                    }
                    Ok(())
                });
                (sender, receiver)
            };
            let started: Vec<_> = streams.into_iter().map(start).collect();
            let mut received = 0;
            for (sender, receiver) in started {
                sender.join().map_err(|_| anyhow!("a sender panicked"))??;
                received += receiver.join().map_err(|_| anyhow!("a receiver panicked"))??;
            }
            Ok((received, started_at.elapsed()))
        })
    }

    /// Sends sequential requests for `duration`. Returns each round-trip time, in microseconds.
    pub fn round_trips(&self, duration: Duration) -> Result<Vec<f64>> {
        let (mut client, mut server) = self.connect()?;
        thread::scope(|scope| {
            scope.spawn(move || {
                let mut buffer = [0; REQUEST_BYTES];
                // This loop ends when the client closes the connection.
                while server.read_exact(&mut buffer).is_ok() && server.write_all(&buffer).is_ok() {}
            });
            let mut latencies = Vec::new();
            let mut buffer = [0x5a; REQUEST_BYTES];
            let started_at = Instant::now();
            while started_at.elapsed() < duration {
                let sent_at = Instant::now();
                client.write_all(&buffer).context("the round trip failed")?;
                client.read_exact(&mut buffer).context("the round trip failed")?;
                latencies.push(sent_at.elapsed().as_secs_f64() * 1e6);
            }
            drop(client);
            Ok(latencies)
        })
    }
}

/// A runtime whose sockets are all created in `netns`.
pub fn runtime(netns: &Netns) -> Result<Runtime> {
    let build = || tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    netns.run(build)?.context("cannot start a runtime")
}

/// Greets each client that connects to `port` in `netns`, as long as the runtime lives.
pub fn serve_greetings(netns: &Netns, port: u16) -> Result<Runtime> {
    let runtime = runtime(netns)?;
    let listener = netns.run(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)))??;
    listener.set_nonblocking(true)?;
    runtime.spawn(async move {
        let Ok(listener) = tokio::net::TcpListener::from_std(listener) else { return };
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                // The client may have disconnected.
                let _ = stream.write_all(b"!").await;
                let _ = stream.read(&mut [0]).await;
            });
        }
    });
    Ok(runtime)
}

/// The results of the new connections.
#[derive(Debug, Default)]
pub struct ConnectionResults {
    /// Connections without a greeting in time.
    pub failed: usize,
    /// Milliseconds that the other connections waited for their greeting.
    pub took: Vec<f64>,
}

/// Makes a new connection in each interval of `period` for `duration`, and waits for its greeting. Runs
/// `inject_fault` after three tenths of the time.
pub fn connect_repeatedly(
    from: &Netns,
    to: SocketAddr,
    period: Duration,
    duration: Duration,
    inject_fault: impl Future<Output = Result<()>> + Send,
) -> Result<ConnectionResults> {
    let runtime = runtime(from)?;
    let stop = CancellationToken::new();
    let client_task = {
        let stop = stop.clone();
        runtime.spawn(async move {
            let mut ticks = tokio::time::interval(period);
            let mut attempts = Vec::new();
            let end = tokio::time::Instant::now() + duration;
            loop {
                tokio::select! {
                    () = stop.cancelled() => break,
                    () = tokio::time::sleep_until(end) => break,
                    _ = ticks.tick() => attempts.push(tokio::spawn(time_greeting(to))),
                }
            }
            let mut results = ConnectionResults::default();
            for attempt in attempts {
                match attempt.await {
                    Ok(Some(took)) => results.took.push(took.as_secs_f64() * 1e3),
                    Ok(None) | Err(_) => results.failed += 1,
                }
            }
            results
        })
    };
    let result = from.run(|| {
        runtime.block_on(async {
            tokio::time::sleep(duration * 3 / 10).await;
            inject_fault.await.inspect_err(|_| stop.cancel())?;
            client_task.await.context("the client task panicked")
        })
    })?;
    runtime.shutdown_background();
    result
}

async fn time_greeting(to: SocketAddr) -> Option<Duration> {
    let started_at = Instant::now();
    let greeting = async {
        let mut stream = tokio::net::TcpStream::connect(to).await?;
        stream.read_u8().await
    };
    tokio::time::timeout(WAIT_TIMEOUT / 2, greeting).await.ok()?.ok()?;
    Some(started_at.elapsed())
}
