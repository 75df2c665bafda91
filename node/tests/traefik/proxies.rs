//! Traefik and a gateway side by side, with the same labels and the same backends. Traefik reads the labels from a stand-in
//! for Docker's API, so its own label parser is part of the comparison.

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use rswarm_control::model::{HttpSettings, LabelSettings, Labels};
use rswarm_control::rules::http::{HttpSource, RouteCandidate, compile_routes};
use rswarm_gateway::table::{Certificate, Service, Table, Task};
use rswarm_gateway::{ClientTimeouts, Connector, Gateway};
use rswarm_routes::Route;
use rustls::pki_types::{PrivateKeyDer, ServerName};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// Traefik's ports without and with TLS, and the gateway's.
const TRAEFIK_PORTS: [u16; 2] = [18_080, 18_443];
const GATEWAY_PORTS: [u16; 2] = [19_080, 19_443];
/// The port of the stand-in for Docker, which is also Traefik's HTTP proxy for forward auth servers.
const DOCKER_PORT: u16 = 12_375;
/// The host of a router that shows that Traefik has read the labels.
const READY_HOST: &str = "ready.invalid";
/// The headers of a response that are compared.
const COMPARED_HEADERS: [&str; 7] = [
    "x-backend",
    "location",
    "x-added",
    "x-frame-options",
    "access-control-allow-origin",
    "access-control-max-age",
    "x-seen",
];

/// A container.
#[derive(Clone, Debug, Default)]
pub struct App {
    pub name: String,
    pub labels: Labels,
    /// The port that its image exposes.
    pub port: u16,
}

/// A request.
#[derive(Clone, Debug)]
pub struct Probe {
    pub is_tls: bool,
    pub method: &'static str,
    pub host: String,
    pub target: String,
    pub headers: Vec<&'static str>,
}

/// The status of a response, 0 without one, and its compared headers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome(pub u16, pub BTreeMap<String, String>);

/// Both proxies, until this is dropped.
pub struct Proxies {
    traefik: tokio::process::Child,
    tasks: JoinSet<()>,
    client: TlsConnector,
}

impl Outcome {
    pub fn is_served(&self) -> bool {
        self.1.contains_key("x-backend")
    }
}

/// The routes of each app. Entry points on other ports than 80 and 443 are not served.
pub fn routes(apps: &[App], entry_points: &BTreeMap<String, u16>) -> Vec<Vec<Route>> {
    let on = |is_wanted: fn(u16) -> bool| {
        entry_points.iter().filter(move |it| is_wanted(*it.1)).map(|it| it.0.clone()).collect()
    };
    let labels = LabelSettings {
        http_entry_points: on(|port| port == 80),
        https_entry_points: on(|port| port == 443),
        unserved_entry_points: on(|port| port != 80 && port != 443),
        ..LabelSettings::default()
    };
    let settings = HttpSettings { labels: Some(labels), ..HttpSettings::default() };
    let source = |app: &App| HttpSource {
        labels: app.labels.clone(),
        settings: settings.clone(),
        ..HttpSource::default()
    };
    let sources: Vec<HttpSource> = apps.iter().map(source).collect();
    let candidates = apps.iter().zip(&sources).map(|(app, source)| RouteCandidate {
        name: &app.name,
        source,
        exposed_port: app.port,
    });
    compile_routes(&candidates.collect::<Vec<_>>()).into_iter().map(|compiled| compiled.routes).collect()
}

impl Proxies {
    /// Starts both with a certificate for `hosts`. `file` is Traefik's dynamic configuration for HTTP.
    pub async fn start(
        folder: &Path,
        apps: &[App],
        entry_points: &BTreeMap<String, u16>,
        hosts: &BTreeSet<String>,
        file: &Value,
    ) -> Self {
        let generated = rcgen::generate_simple_self_signed(Vec::from_iter(
            hosts.iter().cloned().chain([READY_HOST.to_owned()]),
        ));
        let generated = generated.expect("a certificate");
        let pem = format!("{}{}", generated.cert.pem(), generated.signing_key.serialize_pem());
        let key = PrivateKeyDer::try_from(generated.signing_key.serialize_der()).expect("a key");
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let server = rustls::ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions();
        let server = server
            .expect("TLS")
            .with_no_client_auth()
            .with_single_cert(vec![generated.cert.der().clone()], key);
        let acceptor = TlsAcceptor::from(Arc::new(server.expect("a key pair")));
        let mut roots = rustls::RootCertStore::empty();
        roots.add(generated.cert.der().clone()).expect("a certificate");
        let client =
            rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let client = TlsConnector::from(Arc::new(
            client.expect("TLS").with_root_certificates(roots).with_no_client_auth(),
        ));

        let ready = [
            ("traefik.http.routers.ready.rule", format!("Host(`{READY_HOST}`)")),
            ("traefik.http.routers.ready.priority", "999999999".into()),
        ];
        let ready = App {
            name: "ready".into(),
            labels: ready.map(|(key, value)| (key.into(), value)).into(),
            port: 80,
        };
        let apps = [apps, &[ready]].concat();
        let mut tasks = JoinSet::new();
        let routes = routes(&apps, entry_points);
        let all = apps.iter().zip(&routes).map(|(app, routes)| (app.name.as_str(), &routes[..]));
        let ports = rswarm_control::rules::http::target_ports(all);
        for (at, app) in apps.iter().enumerate() {
            let named =
                app.labels.iter().filter(|it| it.0.ends_with(".port")).filter_map(|it| it.1.parse().ok());
            let ports =
                ports.get(app.name.as_str()).into_iter().flatten().copied().chain(named).chain([app.port]);
            for port in ports.collect::<BTreeSet<u16>>() {
                let listener = TcpListener::bind((address(at), port)).await.expect("a free port");
                tasks.spawn(backend(listener, format!("{}:{port}", app.name), acceptor.clone()));
            }
        }
        let services = apps.iter().zip(routes).enumerate().map(|(at, (app, routes))| Service {
            name: app.name.clone(),
            routes,
            tasks: vec![Task { network: 1, address: address(at) }],
            ..Service::default()
        });
        let certificates = vec![Certificate { name: "all".into(), pem: pem.clone() }];
        let gateway = Gateway::new(Connector::Direct, ClientTimeouts::default());
        gateway.apply(&Table { services: services.collect(), certificates, ..Table::default() });
        for (port, is_tls) in GATEWAY_PORTS.into_iter().zip([false, true]) {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.expect("a free port");
            let served = gateway.clone().serve(listener, is_tls, Default::default());
            tasks.spawn(async move { served.await.expect("the gateway listens") });
        }
        tasks.spawn(docker(
            TcpListener::bind((Ipv4Addr::LOCALHOST, DOCKER_PORT)).await.expect("a free port"),
            Arc::new(apps),
        ));
        let proxies = Self { traefik: traefik(folder, entry_points, &pem, file), tasks, client };
        let probe = Probe {
            is_tls: true,
            method: "GET",
            host: READY_HOST.into(),
            target: "/".into(),
            headers: Vec::new(),
        };
        let is_ready = async {
            while !proxies.send(TRAEFIK_PORTS, &probe).await.is_served() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(crate::sandbox::TIMEOUT, is_ready).await.expect("Traefik reads the labels");
        proxies
    }

    /// The outcomes with Traefik and with the gateway.
    pub async fn compare(&self, probe: &Probe) -> (Outcome, Outcome) {
        (self.send(TRAEFIK_PORTS, probe).await, self.send(GATEWAY_PORTS, probe).await)
    }

    /// Frees all ports.
    pub async fn stop(mut self) {
        self.traefik.kill().await.expect("the process is running");
        self.tasks.shutdown().await;
    }

    async fn send(&self, ports: [u16; 2], probe: &Probe) -> Outcome {
        let Probe { is_tls, method, host, target, headers } = probe;
        let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
        let request =
            format!("{method} {target} HTTP/1.1\r\nHost: {host}\r\n{headers}Connection: close\r\n\r\n");
        let Ok(stream) = TcpStream::connect((Ipv4Addr::LOCALHOST, ports[usize::from(*is_tls)])).await else {
            return Outcome::default();
        };
        if !is_tls {
            return exchange(stream, &request).await;
        }
        match self.client.connect(ServerName::try_from(host.clone()).expect("a hostname"), stream).await {
            Ok(stream) => exchange(stream, &request).await,
            Err(_) => Outcome::default(),
        }
    }
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &str) -> Outcome {
    let mut response = Vec::new();
    // A rejected handshake may show only now, and a connection may end without a TLS alert.
    let _ = stream.write_all(request.as_bytes()).await;
    let _ = stream.read_to_end(&mut response).await;
    let response = String::from_utf8_lossy(&response);
    let status = response.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or_default();
    let headers =
        response.lines().take_while(|line| !line.is_empty()).filter_map(|line| line.split_once(": "));
    let headers = headers.map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned()));
    Outcome(status, headers.filter(|(name, _)| COMPARED_HEADERS.contains(&name.as_str())).collect())
}

fn address(app: usize) -> Ipv4Addr {
    Ipv4Addr::new(127, 1, 0, u8::try_from(app + 1).expect("few apps"))
}

fn traefik(
    folder: &Path,
    entry_points: &BTreeMap<String, u16>,
    pem: &str,
    http: &Value,
) -> tokio::process::Child {
    let tls = json!({
        "stores": { "default": { "defaultCertificate": { "certFile": pem, "keyFile": pem } } },
        "options": { "mtls": { "clientAuth": { "clientAuthType": "RequireAnyClientCert" } } },
    });
    let mut dynamic = json!({ "tls": tls });
    if !http.is_null() {
        dynamic["http"] = http.clone();
    }
    let file = folder.join("dynamic.yaml");
    std::fs::write(&file, dynamic.to_string()).expect("a file");
    let mut command = tokio::process::Command::new("traefik");
    command.arg(format!("--providers.file.filename={}", file.display()));
    command.arg(format!("--providers.docker.endpoint=tcp://127.0.0.1:{DOCKER_PORT}"));
    command
        .args(["--providers.providersthrottleduration=10ms", "--serverstransport.insecureskipverify=true"]);
    command.args(["--global.checknewversion=false", "--global.sendanonymoususage=false"]);
    let mut free = BTreeMap::from([(80, TRAEFIK_PORTS[0]), (443, TRAEFIK_PORTS[1])]);
    for ((name, port), other) in entry_points.iter().zip(18_500..) {
        command.arg(format!("--entrypoints.{name}.address=127.0.0.1:{}", free.remove(port).unwrap_or(other)));
        command.args((*port == 443).then(|| format!("--entrypoints.{name}.http.tls=true")));
    }
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command.env("HTTP_PROXY", format!("http://127.0.0.1:{DOCKER_PORT}"));
    command.stdout(Stdio::null()).kill_on_drop(true).spawn().expect("traefik is installed")
}

/// A backend, with or without TLS, whose responses identify it and echo the request.
async fn backend(listener: TcpListener, name: String, acceptor: TlsAcceptor) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let name = name.clone();
        let acceptor = acceptor.clone();
        let echo = service_fn(move |request: Request<Incoming>| {
            let seen = ["x-forwarded-prefix", "x-replaced-path", "x-custom", "x-user"]
                .map(|it| request.headers().get(it).filter(|value| !value.is_empty()));
            let target = request.uri().path_and_query().map_or("", |target| target.as_str());
            let response =
                Response::builder().header("x-backend", format!("{name} {} {target}", request.method()));
            std::future::ready(response.header("x-seen", format!("{seen:?}")).body(Full::new(Bytes::new())))
        });
        connections.spawn(async move {
            let server = auto::Builder::new(TokioExecutor::new());
            let mut first = [0];
            if stream.peek(&mut first).await.is_ok() && first != [0x16] {
                drop(server.serve_connection(TokioIo::new(stream), echo).await);
            } else if let Ok(stream) = acceptor.accept(stream).await {
                drop(server.serve_connection(TokioIo::new(stream), echo).await);
            }
        });
    }
}

async fn docker(listener: TcpListener, apps: Arc<Vec<App>>) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let apps = apps.clone();
        let api = service_fn(move |request: Request<Incoming>| {
            let apps = apps.clone();
            async move {
                let body = match request.uri().path().rsplit('/').take(2).collect::<Vec<_>>()[..] {
                    ["events", _] => std::future::pending().await,
                    ["json", "containers"] => {
                        (0..apps.len()).map(|at| json!({ "Id": at.to_string() })).collect()
                    }
                    ["json", id] => id.parse().map(|at: usize| container(at, &apps[at])).unwrap_or_default(),
                    _ => json!({ "ApiVersion": "1.44", "Version": "25.0.0" }),
                };
                let response = Response::builder()
                    .header("api-version", "1.44")
                    .header("content-type", "application/json");
                Ok::<_, Infallible>(
                    response.body(Full::new(Bytes::from(body.to_string()))).expect("a response"),
                )
            }
        });
        connections
            .spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), api));
    }
}

fn container(at: usize, app: &App) -> Value {
    json!({
        "Id": at.to_string(),
        "Name": format!("/{}", app.name),
        "State": { "Running": true, "Status": "running" },
        "Config": { "Labels": app.labels },
        "HostConfig": { "NetworkMode": "default" },
        "NetworkSettings": {
            "Ports": { format!("{}/tcp", app.port): null },
            "Networks": { "default": { "IPAddress": address(at), "NetworkID": "default" } },
        },
    })
}
