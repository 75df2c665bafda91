//! Compares the gateway with nginx, Traefik and Caddy, if installed, in requests per second of proxy CPU time, so
//! that slow clients do not skew the result. In each trial, the proxies take turns serving the same 1 KiB from the
//! same upstream. Multi-node benchmarks are in `cluster`.

mod backend;
pub(crate) mod cluster;
mod load;
mod processors;
mod proxy;

pub use proxy::dispatch;

use super::figure::{Figure, Of, Samples};
use super::note;
use anyhow::{Context, Result, ensure};
use load::{Clients, HOST, Load};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use processors::CpuSplit;
use proxy::{Proxy, ProxyKind, Site};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::Runtime;

/// How long each load lasts.
const LOAD_DURATION: Duration = Duration::from_secs(3);
/// The number of idle WebSockets; each takes two file descriptors in a process.
const SOCKETS: u64 = 10_000;
/// The file descriptors that a process needs for other purposes.
const OTHER_FILES: u64 = 200;
/// The shares of the peers' speed that the gateway should reach: nginx, Traefik, Caddy.
const TARGETS: [&str; 3] = [">=0.8", ">=2.5", ">=1.5"];

/// The figures of a load.
struct Goals {
    load: Load,
    what: &'static str,
    own: &'static str,
    /// Relative to nginx, Traefik and Caddy.
    beside: [&'static str; 3],
}

const GOALS: [Goals; 4] = [
    Goals {
        load: Load::Plain,
        what: "requests over HTTP/1.1",
        own: "gateway.rps",
        beside: ["gateway.rps_vs_nginx", "gateway.rps_vs_traefik", "gateway.rps_vs_caddy"],
    },
    Goals {
        load: Load::Tls,
        what: "requests over TLS 1.3",
        own: "gateway.tls_rps",
        beside: ["gateway.tls_rps_vs_nginx", "gateway.tls_rps_vs_traefik", "gateway.tls_rps_vs_caddy"],
    },
    Goals {
        load: Load::Http2,
        what: "requests over HTTP/2, 100 at once",
        own: "gateway.http2_rps",
        beside: ["gateway.http2_rps_vs_nginx", "gateway.http2_rps_vs_traefik", "gateway.http2_rps_vs_caddy"],
    },
    Goals {
        load: Load::Handshakes,
        what: "new connections with TLS 1.3",
        own: "gateway.handshakes",
        beside: [
            "gateway.handshakes_vs_nginx",
            "gateway.handshakes_vs_traefik",
            "gateway.handshakes_vs_caddy",
        ],
    },
];

/// Measures all proxies `trials` times. Blocks. If interrupted, it stops after the current proxy.
pub fn run(trials: usize, interrupted: Arc<AtomicBool>) -> Result<Vec<Figure>> {
    let directory = Directory::new()?;
    let made = rcgen::generate_simple_self_signed([HOST.to_owned()]).context("cannot make a certificate")?;
    fs::write(directory.0.join("cert.pem"), made.cert.pem())?;
    fs::write(directory.0.join("key.pem"), made.signing_key.serialize_pem())?;
    let clients = Clients::new(made.cert.der().clone())?;
    let cpus = CpuSplit::divide()?;
    let others = || tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = cpus.of_others(others)?.context("cannot start")?;
    let backend = runtime.block_on(backend::start())?;
    let site = Site { directory: directory.0.clone(), backend };
    let bench = Bench { site, clients, cpus, runtime, interrupted };

    let peers: Vec<ProxyKind> = ProxyKind::PEERS.into_iter().filter(|peer| peer.is_installed()).collect();
    for missing in ProxyKind::PEERS.iter().filter(|peer| !peers.contains(peer)) {
        note(&format!("{}: not measured (not installed)", missing.name()));
    }
    let mut samples = BTreeMap::<&str, Samples>::new();
    for trial in 1..=trials {
        let own = bench.speeds(ProxyKind::Rswarm)?;
        for (goals, speed) in GOALS.iter().zip(own) {
            samples.entry(goals.own).or_default().push(speed);
        }
        for peer in &peers {
            let speeds = bench.speeds(*peer)?;
            note(&format!("trial {trial}: {} {speeds:.0?}, rswarm {own:.0?}", peer.name()));
            let at = ProxyKind::PEERS.iter().position(|known| known == peer).unwrap_or_default();
            for ((goals, own), speed) in GOALS.iter().zip(own).zip(speeds) {
                samples.entry(goals.beside[at]).or_default().push(own / speed);
            }
        }
    }
    let mut figures = Vec::new();
    for goals in &GOALS {
        let of = |goal: &str| samples.get(goal).cloned().unwrap_or_default();
        figures.extend(Figure::new(goals.own, goals.what, Of::Median, &of(goals.own), "per s"));
        for (goal, target) in goals.beside.into_iter().zip(TARGETS) {
            let figure = Figure::new(goal, goals.what, Of::Median, &of(goal), "times");
            figures.extend(figure.map(|figure| figure.target(target)));
        }
    }
    figures.extend(bench.sockets()?);
    Ok(figures)
}

/// Everything but the proxies.
struct Bench {
    site: Site,
    clients: Clients,
    cpus: CpuSplit,
    runtime: Runtime,
    interrupted: Arc<AtomicBool>,
}

impl Bench {
    /// The speed of a proxy under each load.
    fn speeds(&self, make: ProxyKind) -> Result<[f64; GOALS.len()]> {
        ensure!(!self.interrupted.load(Ordering::Relaxed), "interrupted");
        let proxy = Proxy::start(make, &self.site, &self.cpus)?;
        let mut speeds = [0.0; GOALS.len()];
        for (speed, goals) in speeds.iter_mut().zip(&GOALS) {
            let measured = self.clients.load(goals.load, proxy.ports, LOAD_DURATION, || proxy.used());
            let measured = self.runtime.block_on(measured);
            *speed = measured.with_context(|| format!("{}, {}", make.name(), goals.what))?;
        }
        Ok(speeds)
    }

    /// The memory usage of a gateway with many idle WebSockets. `None` if the open file limit is far too low.
    fn sockets(&self) -> Result<Option<Figure>> {
        let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
        let count = (most.saturating_sub(OTHER_FILES) / 2).min(SOCKETS);
        if count < SOCKETS * 9 / 10 {
            note(&format!("web sockets: not measured ({most} open files are allowed, and each takes two)"));
            return Ok(None);
        }
        if count < SOCKETS {
            note(&format!(
                "web sockets: {most} open files allow {count}; their memory is scaled to {SOCKETS}"
            ));
        }
        // The gateway inherits it.
        setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
        let proxy = Proxy::start(ProxyKind::Rswarm, &self.site, &self.cpus)?;
        let sockets = self
            .runtime
            .block_on(self.clients.sockets(proxy.ports, count as usize))
            .context("web sockets")?;
        let memory: Samples = [proxy.memory_mb()? * SOCKETS as f64 / count as f64].into_iter().collect();
        drop(sockets);
        let what = "memory of a gateway with 10,000 idle web sockets";
        let figure = Figure::new("gateway.sockets_mb", what, Of::Max, &memory, "MB");
        Ok(figure.map(|figure| figure.target("<=200")))
    }
}

/// A directory that is removed on drop.
struct Directory(PathBuf);

impl Directory {
    fn new() -> Result<Self> {
        let path = std::env::temp_dir().join(format!("rswarm-bench-gateway-{}", std::process::id()));
        fs::create_dir(&path).with_context(|| format!("cannot make {}", path.display()))?;
        Ok(Self(path))
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        let path: &Path = &self.0;
        if let Err(error) = fs::remove_dir_all(path) {
            tracing::warn!(%error, path = %path.display(), "cannot remove a directory");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateway_is_measured() {
        let directory = tempfile::tempdir().expect("a directory");
        let made = rcgen::generate_simple_self_signed([HOST.to_owned()]).expect("a certificate");
        std::fs::write(directory.path().join("cert.pem"), made.cert.pem()).expect("it is written");
        let key = made.signing_key.serialize_pem();
        std::fs::write(directory.path().join("key.pem"), key).expect("it is written");
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        runtime.block_on(async {
            let backend = backend::start().await.expect("a backend");
            let site = Site { directory: directory.path().into(), backend };
            let ports = proxy::serve_here(&site).await.expect("a gateway");
            let clients = Clients::new(made.cert.der().clone()).expect("a certificate");
            for goals in &GOALS {
                let seconds = std::cell::Cell::new(0.0);
                let used = || Ok(seconds.replace(1.0));
                let speed = clients.load(goals.load, ports, Duration::from_millis(100), used).await;
                assert!(speed.expect("it is measured") > 0.0, "{:?}", goals.load);
            }
            assert_eq!(clients.sockets(ports, 3).await.expect("web sockets").len(), 3);
        });
    }
}
