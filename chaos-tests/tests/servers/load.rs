//! Light HTTP load on the gateways of the machines that are up.

use std::{
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};

const HOSTNAME: &str = "shop.example.com";
const INTERVAL: Duration = Duration::from_millis(300);
const TIMEOUT: Duration = Duration::from_secs(20);

/// The outcome of the requests through one machine.
#[derive(Debug, Default)]
pub struct Tally {
    pub succeeded: u32,
    pub slowest: Duration,
    pub failures: Vec<String>,
}

/// A client that sends requests through one machine until it is finished or dropped.
pub struct Client(Arc<Mutex<Tally>>);

impl Client {
    /// Starts sending. Failures are reported with their time since `epoch`.
    pub fn start(gateway: Ipv4Addr, epoch: Instant) -> Self {
        let tally = Arc::default();
        let shared = Arc::downgrade(&tally);
        thread::spawn(move || send(gateway, epoch, &shared));
        Self(tally)
    }

    /// Stops sending once the request in flight has completed.
    pub fn finish(self) -> Tally {
        std::mem::take(&mut *lock(&self.0))
    }
}

fn send(gateway: Ipv4Addr, epoch: Instant, tally: &Weak<Mutex<Tally>>) {
    while let Some(shared) = tally.upgrade() {
        // The lock is held during the request, so that `finish` includes its outcome.
        let mut tally = lock(&shared);
        let sent = Instant::now();
        match get(gateway) {
            Ok(()) => tally.succeeded += 1,
            Err(error) => {
                let failure = format!("at {:.1?}, after {:.1?}: {error:#}", sent - epoch, sent.elapsed());
                tally.failures.push(failure);
            }
        }
        tally.slowest = tally.slowest.max(sent.elapsed());
        drop(tally);
        drop(shared);
        thread::sleep(INTERVAL);
    }
}

fn lock(tally: &Mutex<Tally>) -> MutexGuard<'_, Tally> {
    tally.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Fetches the web app's page through a machine's gateway, on a new connection and without a retry.
pub fn get(gateway: Ipv4Addr) -> Result<()> {
    let mut stream =
        TcpStream::connect_timeout(&SocketAddr::from((gateway, 80)), TIMEOUT).context("cannot connect")?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream
        .write_all(format!("GET / HTTP/1.1\r\nHost: {HOSTNAME}\r\nConnection: close\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response).context("no complete response")?;
    ensure!(response.starts_with("HTTP/1.1 200") && response.contains("shop_web"), "{response:?}");
    Ok(())
}
