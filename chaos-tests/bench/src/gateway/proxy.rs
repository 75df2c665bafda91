//! The proxies that are compared: rswarm's gateway, and nginx, Traefik and Caddy if installed. Each gets one CPU and
//! forwards all requests to the same upstream.

use super::affinity::CpuSplit;
use super::load::HOST;
use anyhow::{Context, Result, anyhow, bail};
use rswarm_chaos::process::{TICKS_PER_SECOND, usage};
use rswarm_gateway::table::{Certificate, Service, Table, Task};
use rswarm_gateway::{ClientTimeouts, Connector, Gateway, Workers};
use rswarm_routes::{Route, Rule};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// The hidden command that runs a standalone gateway.
const COMMAND: &str = "bench-gateway";
/// The timeout for a proxy to start responding.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
/// The number of keep-alive connections to the upstream.
const KEEPALIVE_CONNECTIONS: u32 = 256;

/// A kind of proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyKind {
    /// rswarm's gateway.
    Rswarm,
    Nginx,
    Traefik,
    Caddy,
}

/// Where a proxy listens.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Ports {
    pub plain: SocketAddr,
    pub tls: SocketAddr,
}

/// The files and addresses that all proxies share.
pub struct Fixture {
    /// A directory with `cert.pem` and `key.pem`.
    pub directory: PathBuf,
    /// The upstream server.
    pub backend: SocketAddr,
}

/// A running proxy, which is stopped on drop.
pub struct Proxy {
    child: Child,
    pub ports: Ports,
}

/// The configuration of a standalone gateway process.
#[derive(Serialize, Deserialize)]
struct GatewayConfig {
    ports: Ports,
    table: Table,
}

impl ProxyKind {
    /// The other proxies.
    pub const PEERS: [Self; 3] = [Self::Nginx, Self::Traefik, Self::Caddy];

    /// The program's name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Rswarm => "rswarm",
            Self::Nginx => "nginx",
            Self::Traefik => "traefik",
            Self::Caddy => "caddy",
        }
    }

    /// Whether the binary is on the `PATH`.
    pub fn is_installed(self) -> bool {
        let path = std::env::var_os("PATH").unwrap_or_default();
        self == Self::Rswarm || std::env::split_paths(&path).any(|dir| dir.join(self.name()).is_file())
    }

    /// Writes the proxy's configuration, and returns the command that starts it.
    fn command(self, fixture: &Fixture, ports: Ports) -> Result<Command> {
        let file = |name: &str, text: String| -> Result<PathBuf> {
            let path = fixture.directory.join(name);
            fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
            Ok(path)
        };
        let program = if self == Self::Rswarm { "/proc/self/exe" } else { self.name() };
        let mut command = Command::new(program);
        match self {
            Self::Rswarm => {
                let config = GatewayConfig { ports, table: table(fixture)? };
                command.arg(COMMAND).arg(file("rswarm.json", serde_json::to_string(&config)?)?);
            }
            Self::Nginx => {
                command
                    .arg("-p")
                    .arg(&fixture.directory)
                    .arg("-c")
                    .arg(file("nginx.conf", nginx_config(fixture, ports))?);
            }
            Self::Traefik => {
                // Traefik would mistake a `traefik.yml` in its working directory for its own configuration.
                let routes = file("traefik-routes.yml", traefik_config(fixture).to_string())?;
                command.args(["--global.checknewversion=false", "--global.sendanonymoususage=false"]);
                command
                    .arg("--log.level=ERROR")
                    .arg(format!("--providers.file.filename={}", routes.display()));
                command.arg(format!("--entrypoints.web.address={}", ports.plain));
                command.arg(format!("--entrypoints.websecure.address={}", ports.tls));
            }
            Self::Caddy => {
                command
                    .args(["run", "--config"])
                    .arg(file("caddy.json", caddy_config(fixture, ports).to_string())?);
            }
        }
        Ok(command)
    }
}

impl Proxy {
    /// Starts a proxy on its reserved CPU, and waits until it forwards requests.
    pub fn start(kind: ProxyKind, fixture: &Fixture, cpus: &CpuSplit) -> Result<Self> {
        let ports = Ports { plain: free_address()?, tls: free_address()? };
        let log = fixture.directory.join(format!("{}.log", kind.name()));
        let mut command = kind.command(fixture, ports)?;
        // Some proxies keep files in the user's directories.
        command
            .current_dir(&fixture.directory)
            .env("HOME", &fixture.directory)
            .env("XDG_DATA_HOME", &fixture.directory);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(&log)?);
        let child = cpus.on_proxy_cpu(|| command.spawn())?;
        let mut proxy =
            Self { child: child.with_context(|| format!("cannot start {}", kind.name()))?, ports };
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while TcpStream::connect(ports.tls).is_err() || !is_forwarding(ports.plain).unwrap_or(false) {
            let has_exited = proxy.child.try_wait()?.is_some();
            if has_exited || Instant::now() > deadline {
                let output = fs::read_to_string(&log).unwrap_or_default();
                let last = output.lines().last().unwrap_or("nothing").to_owned();
                return Err(anyhow!("{} is not responding; last output: {last}", kind.name()));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(proxy)
    }

    fn id(&self) -> Result<i32> {
        Ok(i32::try_from(self.child.id())?)
    }

    /// The CPU time that the proxy has used so far, in seconds.
    pub fn cpu_seconds(&self) -> Result<f64> {
        Ok(usage(self.id()?)?.ticks as f64 / TICKS_PER_SECOND)
    }

    /// The memory that the proxy uses, in megabytes.
    pub fn memory_mb(&self) -> Result<f64> {
        Ok(usage(self.id()?)?.rss_bytes as f64 / 1e6)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let stopped = self.child.kill().and_then(|()| self.child.wait());
        if let Err(error) = stopped {
            tracing::warn!(%error, "cannot stop a proxy");
        }
    }
}

/// Whether a request gets the upstream's response. Traefik listens before it has loaded its routes.
fn is_forwarding(port: SocketAddr) -> io::Result<bool> {
    let mut stream = TcpStream::connect(port)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    stream.write_all(format!("GET / HTTP/1.1\r\nhost: {HOST}\r\n\r\n").as_bytes())?;
    let mut start = [0; 12];
    stream.read_exact(&mut start)?;
    Ok(start.ends_with(b" 200"))
}

/// A free loopback address and port.
fn free_address() -> Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("there is no free port")?;
    Ok(listener.local_addr()?)
}

fn table(fixture: &Fixture) -> Result<Table> {
    let read = |name: &str| fs::read_to_string(fixture.directory.join(name));
    let pem = format!("{}{}", read("cert.pem")?, read("key.pem")?);
    let rule = HOST.parse::<Rule>().map_err(|error| anyhow!("{HOST} is not a valid rule: {error}"))?;
    let service = Service {
        name: "bench".into(),
        routes: vec![Route::new(rule, fixture.backend.port())],
        tasks: vec![Task { network: 1, address: Ipv4Addr::LOCALHOST }],
        ..Service::default()
    };
    let certificates = vec![Certificate { name: "bench".into(), pem }];
    Ok(Table { services: vec![service], certificates, ..Table::default() })
}

/// The nginx configuration. It uses a single process, so that all CPU time is attributed to that process.
fn nginx_config(fixture: &Fixture, ports: Ports) -> String {
    let dir = fixture.directory.display();
    let backend = fixture.backend;
    let Ports { plain, tls } = ports;
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let temporary: String =
        temporary.map(|name| format!("  {name}_temp_path {dir}/nginx-{name};\n")).concat();
    format!(
        "daemon off;\nmaster_process off;\npid {dir}/nginx.pid;\nerror_log {dir}/nginx.log error;\n\
         events {{ worker_connections 4096; }}\n\
         http {{\n  access_log off;\n  keepalive_requests 1000000000;\n{temporary}\
         \x20 upstream backend {{ server {backend}; keepalive {KEEPALIVE_CONNECTIONS}; keepalive_requests 1000000000; }}\n\
         \x20 server {{\n    listen {plain};\n    listen {tls} ssl http2;\n    ssl_protocols TLSv1.3;\n\
         \x20   ssl_certificate {dir}/cert.pem;\n    ssl_certificate_key {dir}/key.pem;\n\
         \x20   location / {{ proxy_pass http://backend; proxy_http_version 1.1; proxy_set_header Connection \"\"; }}\n\
         \x20 }}\n}}\n"
    )
}

fn traefik_config(fixture: &Fixture) -> serde_json::Value {
    let certificate = fixture.directory.join("cert.pem");
    let key = fixture.directory.join("key.pem");
    let files = json!({ "certFile": certificate, "keyFile": key });
    let router =
        |entry: &str| json!({ "rule": "PathPrefix(`/`)", "entryPoints": [entry], "service": "backend" });
    let mut secure = router("websecure");
    secure["tls"] = json!({});
    json!({
        "http": {
            "routers": { "plain": router("web"), "secure": secure },
            "services": { "backend": { "loadBalancer": {
                "servers": [{ "url": format!("http://{}", fixture.backend) }],
                "serversTransport": "kept",
            } } },
            "serversTransports": { "kept": { "maxIdleConnsPerHost": KEEPALIVE_CONNECTIONS } },
        },
        "tls": { "certificates": [files], "stores": { "default": { "defaultCertificate": files } } },
    })
}

/// The Caddy configuration, without the admin API and without automatic certificates.
fn caddy_config(fixture: &Fixture, ports: Ports) -> serde_json::Value {
    let certificate = fixture.directory.join("cert.pem");
    let key = fixture.directory.join("key.pem");
    let server = |port: SocketAddr| {
        json!({
            "listen": [port.to_string()],
            "automatic_https": { "disable": true },
            "routes": [{ "handle": [{
                "handler": "reverse_proxy",
                "upstreams": [{ "dial": fixture.backend.to_string() }],
                "transport": { "protocol": "http", "keep_alive": { "max_idle_conns_per_host": KEEPALIVE_CONNECTIONS } },
            }] }],
        })
    };
    let mut secure = server(ports.tls);
    secure["tls_connection_policies"] = json!([{}]);
    json!({
        "admin": { "disabled": true, "config": { "persist": false } },
        "apps": {
            "http": { "servers": { "plain": server(ports.plain), "secure": secure } },
            "tls": { "certificates": { "load_files": [{ "certificate": certificate, "key": key }] } },
        },
    })
}

/// Runs a gateway, if this process was started for that purpose.
pub fn dispatch() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    let config =
        arguments.next().filter(|first| first == OsStr::new(COMMAND)).and_then(|_| arguments.next())?;
    Some(match serve(Path::new(&config)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    })
}

fn serve(config: &Path) -> Result<()> {
    let GatewayConfig { ports, table } = serde_json::from_slice(&fs::read(config)?)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(run_gateway(ports, table))
}

/// Runs a gateway forever.
async fn run_gateway(ports: Ports, table: Table) -> Result<()> {
    let gateway = Gateway::new(Connector::Direct, ClientTimeouts::default());
    gateway.apply(&table);
    let never_canceled = CancellationToken::new();
    let workers = Workers::start(std::thread::available_parallelism()?)?;
    let http_listener = tokio::net::TcpListener::bind(ports.plain).await?.into_std()?;
    let tls = tokio::net::TcpListener::bind(ports.tls).await?.into_std()?;
    tokio::try_join!(
        gateway.clone().serve_on(workers.clone(), http_listener, false, never_canceled.clone()),
        gateway.clone().serve_on(workers.clone(), tls, true, never_canceled.clone())
    )?;
    bail!("the gateway stopped unexpectedly")
}

/// A gateway in this process, for a test of the clients.
#[cfg(test)]
pub async fn serve_in_process(fixture: &Fixture) -> Result<Ports> {
    let ports = Ports { plain: free_address()?, tls: free_address()? };
    tokio::spawn(run_gateway(ports, table(fixture)?));
    while tokio::net::TcpStream::connect(ports.tls).await.is_err() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok(ports)
}
