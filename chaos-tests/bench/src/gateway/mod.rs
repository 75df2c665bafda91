//! Compares the gateway with nginx, Traefik and Caddy, if installed, in requests per second of proxy CPU time, so
//! that slow clients do not skew the result. In each trial, the proxies take turns serving the same 1 KiB from the
//! same upstream. Multi-node benchmarks are in `cluster`.

mod affinity;
mod backend;
pub(crate) mod cluster;
mod load;
mod proxy;

pub use proxy::dispatch;

use super::figure::{Figure, Samples, Stat};
use super::log_progress;
use affinity::CpuSplit;
use anyhow::{Context, Result, ensure};
use load::{Clients, HOST, Load};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use proxy::{Fixture, Proxy, ProxyKind};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::Runtime;

/// The turns that each proxy gets under each load. They are short, because the speed of a virtual CPU can change by
/// half within seconds, and that must affect all proxies alike.
const TURNS: u32 = 8;
const TURN_DURATION: Duration = Duration::from_millis(375);
/// The unmeasured start of a turn. In the first turn, a proxy also opens its upstream connections.
const WARM_UP: Duration = Duration::from_millis(100);
const FIRST_WARM_UP: Duration = Duration::from_millis(500);
/// The number of idle WebSockets; each takes two file descriptors in a process.
const WEBSOCKETS: u64 = 10_000;
/// The file descriptors that a process needs for other purposes.
const OTHER_FILES: u64 = 200;
/// The gateway's throughput targets, relative to nginx, Traefik and Caddy.
const TARGETS: [&str; 3] = [">=0.8", ">=2.5", ">=1.5"];
const HANDSHAKE_TARGETS: [&str; 3] = [">=0.8", ">=1.5", ">=1.5"];

/// A load, and the names of its figures.
struct Scenario {
    load: Load,
    description: &'static str,
    own: &'static str,
    /// Relative to nginx, Traefik and Caddy.
    ratios: [&'static str; 3],
}

const SCENARIOS: [Scenario; 4] = [
    Scenario {
        load: Load::Plain,
        description: "requests over HTTP/1.1",
        own: "gateway.rps",
        ratios: ["gateway.rps_vs_nginx", "gateway.rps_vs_traefik", "gateway.rps_vs_caddy"],
    },
    Scenario {
        load: Load::Tls,
        description: "requests over TLS 1.3",
        own: "gateway.tls_rps",
        ratios: ["gateway.tls_rps_vs_nginx", "gateway.tls_rps_vs_traefik", "gateway.tls_rps_vs_caddy"],
    },
    Scenario {
        load: Load::Http2,
        description: "requests over HTTP/2, 100 at once",
        own: "gateway.http2_rps",
        ratios: ["gateway.http2_rps_vs_nginx", "gateway.http2_rps_vs_traefik", "gateway.http2_rps_vs_caddy"],
    },
    Scenario {
        load: Load::Handshakes,
        description: "new connections with TLS 1.3",
        own: "gateway.handshakes",
        ratios: [
            "gateway.handshakes_vs_nginx",
            "gateway.handshakes_vs_traefik",
            "gateway.handshakes_vs_caddy",
        ],
    },
];

/// Measures all proxies `trials` times. Blocks. If interrupted, it stops after the current turn.
pub fn run(trials: usize, interrupted: Arc<AtomicBool>) -> Result<Vec<Figure>> {
    let directory = TempDir::new()?;
    let certified =
        rcgen::generate_simple_self_signed([HOST.to_owned()]).context("cannot create a certificate")?;
    fs::write(directory.0.join("cert.pem"), certified.cert.pem())?;
    fs::write(directory.0.join("key.pem"), certified.signing_key.serialize_pem())?;
    let clients = Clients::new(certified.cert.der().clone())?;
    let cpus = CpuSplit::new()?;
    let build_runtime = || tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = cpus.on_other_cpus(build_runtime)?.context("cannot start the async runtime")?;
    let backend = runtime.block_on(backend::start())?;
    let fixture = Fixture { directory: directory.0.clone(), backend };
    let bench = Bench { fixture, clients, cpus, runtime, interrupted };

    let peers: Vec<ProxyKind> = ProxyKind::PEERS.into_iter().filter(|peer| peer.is_installed()).collect();
    for missing in ProxyKind::PEERS.iter().filter(|peer| !peers.contains(peer)) {
        log_progress(&format!("{}: not measured (not installed)", missing.name()));
    }
    let mut samples = BTreeMap::<&str, Samples>::new();
    for trial in 1..=trials {
        let mut rates = bench.measure_rates(&[&[ProxyKind::Rswarm], &peers[..]].concat())?;
        let rswarm = rates.remove(0);
        for (scenario, rate) in SCENARIOS.iter().zip(rswarm) {
            samples.entry(scenario.own).or_default().push(rate);
        }
        for (peer, rates) in peers.iter().zip(rates) {
            log_progress(&format!("trial {trial}: {} {rates:.0?}, rswarm {rswarm:.0?}", peer.name()));
            let index = ProxyKind::PEERS.iter().position(|kind| kind == peer).unwrap_or_default();
            for ((scenario, rswarm), rate) in SCENARIOS.iter().zip(rswarm).zip(rates) {
                samples.entry(scenario.ratios[index]).or_default().push(rswarm / rate);
            }
        }
    }
    let mut figures = Vec::new();
    for scenario in &SCENARIOS {
        let samples_for = |metric: &str| samples.get(metric).cloned().unwrap_or_default();
        figures.extend(Figure::new(
            scenario.own,
            scenario.description,
            Stat::Median,
            &samples_for(scenario.own),
            "per s",
        ));
        let targets = if scenario.load == Load::Handshakes { HANDSHAKE_TARGETS } else { TARGETS };
        for (metric, target) in scenario.ratios.into_iter().zip(targets) {
            let figure =
                Figure::new(metric, scenario.description, Stat::Median, &samples_for(metric), "times");
            figures.extend(figure.map(|figure| figure.target(target)));
        }
    }
    figures.extend(bench.measure_websocket_memory()?);
    Ok(figures)
}

/// Everything but the proxies.
struct Bench {
    fixture: Fixture,
    clients: Clients,
    cpus: CpuSplit,
    runtime: Runtime,
    interrupted: Arc<AtomicBool>,
}

impl Bench {
    /// The speed of each proxy under each load.
    fn measure_rates(&self, kinds: &[ProxyKind]) -> Result<Vec<[f64; SCENARIOS.len()]>> {
        let proxies = kinds.iter().map(|kind| Proxy::start(*kind, &self.fixture, &self.cpus));
        let proxies = proxies.collect::<Result<Vec<Proxy>>>()?;
        let mut rates = vec![[0.0; SCENARIOS.len()]; kinds.len()];
        for (index, scenario) in SCENARIOS.iter().enumerate() {
            for round in 0..TURNS {
                let warm_up = if round == 0 { FIRST_WARM_UP } else { WARM_UP };
                for ((kind, proxy), rates) in kinds.iter().zip(&proxies).zip(&mut rates) {
                    ensure!(!self.interrupted.load(Ordering::Relaxed), "interrupted");
                    let cpu_seconds = || proxy.cpu_seconds();
                    let load =
                        self.clients.load(scenario.load, proxy.ports, warm_up, TURN_DURATION, cpu_seconds);
                    let rate = self.runtime.block_on(load);
                    let rate = rate.with_context(|| format!("{}, {}", kind.name(), scenario.description))?;
                    rates[index] += rate / f64::from(TURNS);
                }
            }
        }
        Ok(rates)
    }

    /// The memory usage of a gateway with many idle WebSockets. `None` if the open file limit is far too low.
    fn measure_websocket_memory(&self) -> Result<Option<Figure>> {
        let (_, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE)?;
        let count = (hard_limit.saturating_sub(OTHER_FILES) / 2).min(WEBSOCKETS);
        if count < WEBSOCKETS * 9 / 10 {
            log_progress(&format!(
                "WebSockets: not measured ({hard_limit} open files are allowed, and each takes two)"
            ));
            return Ok(None);
        }
        if count < WEBSOCKETS {
            log_progress(&format!(
                "WebSockets: {hard_limit} open files allow {count}; their memory is scaled to {WEBSOCKETS}"
            ));
        }
        // The gateway inherits the limit.
        setrlimit(Resource::RLIMIT_NOFILE, hard_limit, hard_limit)?;
        let proxy = Proxy::start(ProxyKind::Rswarm, &self.fixture, &self.cpus)?;
        let sockets = self
            .runtime
            .block_on(self.clients.open_websockets(proxy.ports, count as usize))
            .context("WebSockets")?;
        let memory: Samples = [proxy.memory_mb()? * WEBSOCKETS as f64 / count as f64].into_iter().collect();
        drop(sockets);
        let description = "memory of a gateway with 10,000 idle WebSockets";
        let figure = Figure::new("gateway.sockets_mb", description, Stat::Max, &memory, "MB");
        Ok(figure.map(|figure| figure.target("<=200")))
    }
}

/// A directory that is removed on drop.
struct TempDir(PathBuf);

impl TempDir {
    fn new() -> Result<Self> {
        let path = std::env::temp_dir().join(format!("rswarm-bench-gateway-{}", std::process::id()));
        fs::create_dir(&path).with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Self(path))
    }
}

impl Drop for TempDir {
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
        let certified = rcgen::generate_simple_self_signed([HOST.to_owned()]).expect("a certificate");
        std::fs::write(directory.path().join("cert.pem"), certified.cert.pem()).expect("the file is written");
        let key = certified.signing_key.serialize_pem();
        std::fs::write(directory.path().join("key.pem"), key).expect("the file is written");
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        runtime.block_on(async {
            let backend = backend::start().await.expect("a backend");
            let fixture = Fixture { directory: directory.path().into(), backend };
            let ports = proxy::serve_in_process(&fixture).await.expect("a gateway");
            let clients = Clients::new(certified.cert.der().clone()).expect("a certificate");
            for scenario in &SCENARIOS {
                let seconds = std::cell::Cell::new(0.0);
                let cpu_seconds = || Ok(seconds.replace(1.0));
                let rate = clients
                    .load(scenario.load, ports, FIRST_WARM_UP, Duration::from_millis(100), cpu_seconds)
                    .await;
                assert!(rate.expect("the load runs") > 0.0, "{:?}", scenario.load);
            }
            assert_eq!(clients.open_websockets(ports, 3).await.expect("WebSockets").len(), 3);
        });
    }
}
