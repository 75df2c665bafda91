//! An ACME server in a test's network, with the two ways to write DNS records. The records are files here: a DNS server
//! serves them, and a provider's API writes them.

mod cloudflare;
mod zone;

use crate::room::Room;
use rswarm_bench::authority::{self, PORT};
use std::net::Ipv4Addr;
use std::ops::Deref;
use std::sync::Arc;
use std::thread::JoinHandle;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
pub use zone::Zone;

/// A running authority. It ends when this is dropped.
pub struct Authority {
    authority: Arc<authority::Authority>,
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Authority {
    /// Starts an authority in the room's network.
    pub fn start(room: &Room) -> Self {
        let zone = Zone::of(room);
        let records = zone.clone();
        let has_record = move |host: &str, answer: &str| records.proves(host, answer);
        let authority = authority::Authority::new(Ipv4Addr::LOCALHOST, has_record).expect("an authority");
        let authority = Arc::new(authority);
        let (stop, stopped) = oneshot::channel();
        let (netns, serving) = (room.netns.clone(), authority.clone());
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
        let thread = std::thread::spawn(move || netns.run(run).expect("the namespace is there"));
        Self { authority, running: Some((stop, thread)) }
    }

    /// The URL of its directory.
    pub fn directory() -> String {
        authority::directory()
    }

    /// The URL of the provider's API: that of Cloudflare.
    pub fn cloudflare() -> String {
        cloudflare::url()
    }
}

impl Deref for Authority {
    type Target = authority::Authority;

    fn deref(&self) -> &authority::Authority {
        &self.authority
    }
}

impl Drop for Authority {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            let _ = stop.send(());
            let _ = thread.join();
        }
    }
}
