//! An ACME server in a test's network, with the two ways to write DNS records. The records are files here: a DNS server
//! serves them, and a provider's API writes them.

mod cloudflare;
mod zone;

use crate::sandbox::Sandbox;
use rswarm_bench::acme::{self, PORT};
use std::net::Ipv4Addr;
use std::ops::Deref;
use std::sync::Arc;
use std::thread::JoinHandle;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
pub use zone::Zone;

/// A running ACME server, which stops when dropped.
pub struct AcmeServer {
    acme_server: Arc<acme::AcmeServer>,
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl AcmeServer {
    /// Starts an ACME server in the sandbox's network.
    pub fn start(sandbox: &Sandbox) -> Self {
        let zone = Zone::of(sandbox);
        let records = zone.clone();
        let has_record = move |host: &str, response: &str| records.has_challenge_record(host, response);
        let acme_server = acme::AcmeServer::new(Ipv4Addr::LOCALHOST, has_record).expect("an ACME server");
        let acme_server = Arc::new(acme_server);
        let (stop, stopped) = oneshot::channel();
        let netns = sandbox.netns.clone();
        let serving = acme_server.clone();
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(async {
                let listener =
                    TcpListener::bind((Ipv4Addr::LOCALHOST, PORT)).await.expect("the port is free");
                tokio::select! {
                    _ = stopped => {}
                    () = zone::serve(zone.clone()) => {}
                    () = cloudflare::serve(zone.clone()) => {}
                    () = serving.serve(listener) => {}
                }
            });
        };
        let thread = std::thread::spawn(move || netns.run(run).expect("the namespace exists"));
        Self { acme_server, running: Some((stop, thread)) }
    }

    /// The URL of its directory.
    pub fn directory() -> String {
        acme::directory()
    }

    /// The URL of the fake Cloudflare API.
    pub fn cloudflare() -> String {
        cloudflare::url()
    }
}

impl Deref for AcmeServer {
    type Target = acme::AcmeServer;

    fn deref(&self) -> &acme::AcmeServer {
        &self.acme_server
    }
}

impl Drop for AcmeServer {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            let _ = stop.send(());
            let _ = thread.join();
        }
    }
}
