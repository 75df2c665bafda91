//! The embedded DNS server of a container: resolves service and task names from the overlay's table, and forwards other
//! queries to the host's DNS servers. The caller creates the sockets inside the container's network namespace; upstream
//! queries are sent from the host's namespace.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::{
    net::{TcpListener, TcpStream, UdpSocket},
    sync::{Semaphore, watch},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::{
    queue::{Queue, QueueEntry},
    upstream::{read_message, write_message},
};
use crate::{
    decide::names::{self, Resolution, Transport},
    handover::Handover,
    network::DnsSockets,
    table::NetworkId,
    view::View,
};

mod queue;
mod upstream;

/// The maximum number of concurrent upstream UDP queries per container.
const FORWARDED_MAX: usize = 1024;
/// The maximum number of queued queries per container; further queries get SERVFAIL.
const QUEUED_MAX: usize = 1024;
/// The maximum number of concurrent connections per container.
const CONNECTIONS_MAX: usize = 16;
/// A connection without a query for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The size of the receive buffer for a DNS message over UDP, in bytes.
const DATAGRAM_MAX: usize = 4096;

/// The state shared by all containers' DNS servers.
#[derive(Debug)]
pub(crate) struct Resolver {
    pub view: watch::Receiver<View>,
    /// The host's DNS servers, in order.
    pub upstreams: watch::Receiver<Vec<SocketAddr>>,
    pub tracker: TaskTracker,
    pub handover: Arc<Handover>,
}

/// One container's DNS server.
struct DnsServer {
    resolver: Arc<Resolver>,
    networks: Vec<(NetworkId, Ipv4Addr)>,
    /// The container's own upstream servers; if there are none, the host's are used.
    upstreams: Vec<SocketAddr>,
    forward_queue: Queue,
    connections: Arc<Semaphore>,
    rotation: AtomicUsize,
    stop: CancellationToken,
}

impl Resolver {
    /// Takes the container's DNS sockets that were inherited from the previous overlay instance, if any.
    pub fn inherited_sockets(&self, container: &str) -> Option<DnsSockets> {
        let (udp, tcp) = handover_names(container);
        Some(DnsSockets { udp: self.handover.take(&udp)?, tcp: self.handover.take(&tcp)? })
    }

    /// Serves DNS on `sockets` for a container attached to `networks`, until `stop` is canceled. Must be called inside
    /// a tokio runtime.
    pub fn serve(
        self: &Arc<Self>,
        container: &str,
        networks: Vec<(NetworkId, Ipv4Addr)>,
        upstreams: Vec<SocketAddr>,
        sockets: DnsSockets,
        stop: CancellationToken,
    ) -> io::Result<()> {
        let udp = Arc::new(UdpSocket::from_std(sockets.udp)?);
        let tcp = TcpListener::from_std(sockets.tcp)?;
        let socket_names = handover_names(container);
        let serving = Arc::new(DnsServer {
            resolver: self.clone(),
            networks,
            upstreams,
            forward_queue: Queue::new(FORWARDED_MAX, QUEUED_MAX),
            connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            rotation: AtomicUsize::new(0),
            stop,
        });
        self.tracker.spawn(async move {
            tokio::select! {
                () = serving.stop.cancelled() => {}
                () = serving.clone().serve_datagrams(udp.clone()) => {}
                () = serving.clone().serve_connections(&tcp) => {}
            }
            let handover = &serving.resolver.handover;
            handover.hand_over(socket_names.0, &*udp);
            handover.hand_over(socket_names.1, &tcp);
        });
        Ok(())
    }
}

/// The names under which a container's UDP and TCP DNS sockets are handed over to the next overlay instance.
fn handover_names(container: &str) -> (String, String) {
    (format!("names/udp/{container}"), format!("names/tcp/{container}"))
}

impl DnsServer {
    fn resolve(&self, query: &[u8], transport: Transport) -> Resolution {
        let names = self.resolver.view.borrow().names.clone();
        let offset = self.rotation.fetch_add(1, Ordering::Relaxed);
        catch_panic(|| {
            #[cfg(test)]
            assert!(!query.windows(5).any(|word| word == b"panic"));
            names.resolve(&self.networks, query, transport, offset)
        })
    }

    async fn serve_datagrams(self: Arc<Self>, socket: Arc<UdpSocket>) {
        let mut buffer = vec![0; DATAGRAM_MAX];
        loop {
            let (length, from) = match socket.recv_from(&mut buffer).await {
                Ok(received) => received,
                Err(error) => {
                    tracing::debug!(%error, "cannot read from the DNS server's socket");
                    tokio::time::sleep(Duration::from_millis(10)).await;
                    continue;
                }
            };
            let query = &buffer[..length];
            let reply = match self.resolve(query, Transport::Udp) {
                Resolution::Reply(reply) => Some(reply),
                Resolution::Ignore => None,
                resolution @ (Resolution::Forward | Resolution::FollowCname(_)) => {
                    match self.forward_queue.try_enqueue() {
                        None => names::servfail_response(query),
                        Some(entry) => {
                            let serving = self.clone();
                            let socket = socket.clone();
                            let query = query.to_vec();
                            self.resolver.tracker.spawn(async move {
                                tokio::select! {
                                    () = serving.stop.cancelled() => {}
                                    reply = serving.forward_queued(&query, &resolution, &entry) => {
                                        if let Some(reply) = reply {
                                            send(&socket, &reply, from).await;
                                        }
                                    }
                                }
                            });
                            None
                        }
                    }
                }
            };
            if let Some(reply) = reply {
                send(&socket, &reply, from).await;
            }
        }
    }

    async fn serve_connections(self: Arc<Self>, listener: &TcpListener) {
        loop {
            let Ok(permit) = self.connections.clone().acquire_owned().await else { return };
            match listener.accept().await {
                Ok((connection, _)) => {
                    let serving = self.clone();
                    self.resolver.tracker.spawn(async move {
                        tokio::select! {
                            () = serving.stop.cancelled() => {}
                            _ = serving.serve_connection(connection) => {}
                        }
                        drop(permit);
                    });
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a connection to the DNS server");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
        }
    }

    async fn serve_connection(&self, mut connection: TcpStream) -> io::Result<()> {
        loop {
            let query = timeout(IDLE_TIMEOUT, read_message(&mut connection)).await??;
            let reply = match self.resolve(&query, Transport::Tcp) {
                Resolution::Reply(reply) => Some(reply),
                Resolution::Ignore => None,
                resolution @ (Resolution::Forward | Resolution::FollowCname(_)) => {
                    self.forward(&query, &resolution, Transport::Tcp).await
                }
            };
            let Some(reply) = reply else { return Ok(()) };
            timeout(IDLE_TIMEOUT, write_message(&mut connection, &reply)).await??;
        }
    }

    async fn forward_queued(
        &self,
        query: &[u8],
        resolution: &Resolution,
        entry: &QueueEntry,
    ) -> Option<Vec<u8>> {
        match entry.acquire_permit().await {
            Some(_permit) => self.forward(query, resolution, Transport::Udp).await,
            None => names::servfail_response(query),
        }
    }

    /// Forwards a query to the container's own servers, or the host's; responds with SERVFAIL if none replies.
    async fn forward(&self, query: &[u8], resolution: &Resolution, transport: Transport) -> Option<Vec<u8>> {
        let servers = if self.upstreams.is_empty() {
            self.resolver.upstreams.borrow().clone()
        } else {
            self.upstreams.clone()
        };
        let reply = match resolution {
            Resolution::FollowCname(chain) => {
                let reply =
                    upstream::query_upstreams(&servers, &chain.upstream_query(query)?, transport).await;
                reply.and_then(|reply| chain.response(query, &reply, transport))
            }
            _ => upstream::query_upstreams(&servers, query, transport).await,
        };
        reply.or_else(|| names::servfail_response(query))
    }
}

/// Resolves a query. If that panics, only this query gets no response.
fn catch_panic(response: impl FnOnce() -> Resolution) -> Resolution {
    catch_unwind(AssertUnwindSafe(response)).unwrap_or_else(|_| {
        tracing::error!("a container's DNS server panicked on a query; continuing with the next one");
        Resolution::Ignore
    })
}

async fn send(socket: &UdpSocket, reply: &[u8], to: SocketAddr) {
    if let Err(error) = socket.send_to(reply, to).await {
        tracing::debug!(%error, "cannot send the DNS response");
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use hickory_proto::{
        op::{Message, Query, ResponseCode},
        rr::{Name, RecordType},
    };

    use super::{
        upstream::{query_tcp, query_udp},
        *,
    };
    use crate::table::{Network, Service, Table};

    fn view() -> View {
        let network = NetworkId::new(1).unwrap();
        View::new(Table {
            networks: vec![Network::new(network, [10, 50, 0, 0], 24)],
            services: vec![Service::new(network, "web", [10, 50, 0, 9])],
            ..Table::default()
        })
    }

    /// Starts a DNS server; returns its addresses.
    fn start(upstreams: Vec<SocketAddr>) -> (SocketAddr, SocketAddr, watch::Sender<View>) {
        start_with(watch::channel(upstreams).1, Vec::new())
    }

    /// Starts a DNS server for a container that has its own upstream servers.
    fn start_with(
        upstreams: watch::Receiver<Vec<SocketAddr>>,
        own: Vec<SocketAddr>,
    ) -> (SocketAddr, SocketAddr, watch::Sender<View>) {
        let (sender, view) = watch::channel(view());
        let stop = CancellationToken::new();
        let handover = Arc::new(Handover::new(BTreeMap::new(), stop.clone()));
        let resolver = Arc::new(Resolver { view, upstreams, tracker: TaskTracker::new(), handover });
        // The port that is free for UDP may be in use for TCP.
        let mut pairs = std::iter::repeat_with(|| {
            let udp = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
            let tcp = std::net::TcpListener::bind(udp.local_addr().unwrap());
            (udp, tcp)
        });
        let (udp, tcp) = pairs.find_map(|(udp, tcp)| Some((udp, tcp.ok()?))).unwrap();
        udp.set_nonblocking(true).unwrap();
        tcp.set_nonblocking(true).unwrap();
        let addresses = (udp.local_addr().unwrap(), tcp.local_addr().unwrap());
        let networks = vec![(NetworkId::new(1).unwrap(), Ipv4Addr::UNSPECIFIED)];
        resolver.serve("web", networks, own, DnsSockets { udp, tcp }, stop).unwrap();
        (addresses.0, addresses.1, sender)
    }

    fn dns_query(name: &str) -> Vec<u8> {
        let mut message = Message::query();
        message.add_query(Query::query(Name::from_utf8(name).unwrap(), RecordType::A));
        message.to_vec().unwrap()
    }

    async fn look_up(udp: SocketAddr, tcp: SocketAddr, name: &str) -> Vec<(ResponseCode, usize)> {
        let dns_query = dns_query(name);
        let replies = [query_udp(udp, &dns_query).await.unwrap(), query_tcp(tcp, &dns_query).await.unwrap()];
        replies
            .iter()
            .map(|reply| Message::from_vec(reply).unwrap())
            .map(|reply| (reply.metadata.response_code, reply.answers.len()))
            .collect()
    }

    #[tokio::test]
    async fn own_names_are_answered_and_others_fail_fast_without_upstream() {
        let (udp, tcp, _view) = start(vec![]);
        assert_eq!(look_up(udp, tcp, "web.").await, [(ResponseCode::NoError, 1); 2]);
        assert_eq!(look_up(udp, tcp, "example.org.").await, [(ResponseCode::ServFail, 0); 2]);
    }

    #[tokio::test]
    async fn a_panic_on_one_query_does_not_affect_other_queries() {
        let (udp, tcp, _view) = start(vec![]);
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        client.send_to(&dns_query("panic."), udp).await.unwrap();
        assert!(query_tcp(tcp, &dns_query("panic.")).await.is_err(), "its own connection ends");
        assert_eq!(look_up(udp, tcp, "web.").await, [(ResponseCode::NoError, 1); 2]);
    }

    #[tokio::test]
    async fn unknown_names_are_forwarded_upstream() {
        let (server, _, _sender) = start(vec![]);
        // The first server is a closed port, and is skipped.
        let closed = std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let (udp, tcp, other) = start(vec![closed, server]);
        other.send_replace(View::default());
        assert_eq!(look_up(udp, tcp, "web.").await, [(ResponseCode::NoError, 1); 2]);
        // A container's own servers are queried instead of the host's.
        let (udp, tcp, other) = start_with(watch::channel(vec![closed]).1, vec![server]);
        other.send_replace(View::default());
        assert_eq!(look_up(udp, tcp, "web.").await, [(ResponseCode::NoError, 1); 2]);
        let (udp, tcp, other) = start_with(watch::channel(vec![server]).1, vec![closed]);
        other.send_replace(View::default());
        assert_eq!(look_up(udp, tcp, "web.").await, [(ResponseCode::ServFail, 0); 2]);
    }

    #[tokio::test]
    async fn the_hosts_servers_may_change() {
        let (server, _, _sender) = start(vec![]);
        let (host, upstreams) = watch::channel(vec![]);
        let (udp, tcp, other) = start_with(upstreams, vec![]);
        other.send_replace(View::default());
        assert_eq!(look_up(udp, tcp, "web.").await, [(ResponseCode::ServFail, 0); 2]);
        host.send_replace(vec![server]);
        assert_eq!(look_up(udp, tcp, "web.").await, [(ResponseCode::NoError, 1); 2]);
    }

    #[tokio::test]
    async fn a_hundred_queries_wait_for_a_slow_server_at_once() {
        const QUERY_COUNT: u16 = 100;
        let slow = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let (udp, _, _view) = start(vec![slow.local_addr().unwrap()]);
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        for id in 0..QUERY_COUNT {
            let mut query = dns_query("example.org.");
            query[..2].copy_from_slice(&id.to_be_bytes());
            client.send_to(&query, udp).await.unwrap();
        }
        // The server responds only after it has received all queries.
        let mut requested = Vec::new();
        let mut buffer = [0; 512];
        while requested.len() < usize::from(QUERY_COUNT) {
            let (length, from) = timeout(IDLE_TIMEOUT, slow.recv_from(&mut buffer)).await.unwrap().unwrap();
            requested.push((buffer[..length].to_vec(), from));
        }
        for (mut query, from) in requested {
            query[2] |= 0x80;
            slow.send_to(&query, from).await.unwrap();
        }
        for _ in 0..QUERY_COUNT {
            let length = timeout(IDLE_TIMEOUT, client.recv(&mut buffer)).await.unwrap().unwrap();
            let reply = Message::from_vec(&buffer[..length]).unwrap();
            assert_eq!(reply.metadata.response_code, ResponseCode::NoError);
        }
    }
}
