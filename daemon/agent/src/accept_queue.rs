//! Waits for a container's TCP accept queues to drain before it is stopped. A server usually closes its listener
//! first on shutdown, and the kernel then resets the queued connections, although clients opened them while the
//! task was still in the load balancer. So the stop signal is sent only once the queues are empty.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::time::Duration;

/// How long a process on a busy host may take to accept its queued connections. After that it is stopped
/// anyway.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for in-flight connections to published ports, which bypass the overlay. The ingress retries a
/// failed connection on another task, but not a connection that was in mid-handshake.
const IN_FLIGHT_DELAY: Duration = Duration::from_millis(50);
/// The kernel sends no event when a connection is accepted, so the queues are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How much of `/proc/net/tcp` is read. Listeners come first.
const LIST_BYTES_MAX: u64 = 1 << 20;

const TCP_STATE_SYN_RECV: &str = "03";
const TCP_STATE_LISTEN: &str = "0A";

/// Waits up to [`DRAIN_TIMEOUT`] until the processes in the network namespace of `pid` have accepted all pending
/// connections. `settled` resolves when the packets in flight have arrived. Does not wait for processes in the
/// host network namespace, which is shared.
pub async fn wait_until_drained(pid: i32, settled: impl Future<Output = ()>) {
    tokio::join!(tokio::time::sleep(IN_FLIGHT_DELAY), settled);
    let wait = async {
        while rswarm_base::background::spawn_blocking(move || has_queued_connections(pid))
            .await
            .is_ok_and(|has_queued_connections| has_queued_connections.unwrap_or(false))
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    if tokio::time::timeout(DRAIN_TIMEOUT, wait).await.is_err() {
        tracing::debug!(
            pid,
            "timed out waiting for the container to accept its queued connections; stopping it anyway"
        );
    }
}

fn has_queued_connections(pid: i32) -> io::Result<bool> {
    let network = |process: &str| fs::read_link(format!("/proc/{process}/ns/net"));
    if network(&pid.to_string())? == network("self")? {
        return Ok(false);
    }
    for list in ["tcp", "tcp6"] {
        let file = match File::open(format!("/proc/{pid}/net/{list}")) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        for line in BufReader::new(file.take(LIST_BYTES_MAX)).lines() {
            if has_pending_connection(&line?) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Whether a line of `/proc/net/tcp` (see `Documentation/networking/proc_net_tcp.rst`) is a half-open connection,
/// or a listener with a non-empty accept queue. For a listener, `rx_queue` is the length of that queue.
fn has_pending_connection(line: &str) -> bool {
    let mut fields = line.split_whitespace().skip(3);
    match (fields.next(), fields.next()) {
        (Some(TCP_STATE_SYN_RECV), _) => true,
        (Some(TCP_STATE_LISTEN), Some(queues)) => {
            queues.split_once(':').is_some_and(|(_, queue)| queue.bytes().any(|digit| digit != b'0'))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sched::{CloneFlags, unshare};
    use std::net::{TcpListener, TcpStream};
    use std::sync::mpsc;
    use std::time::Instant;

    #[test]
    fn queued_and_half_open_connections_count_as_waiting() {
        for (line, waiting) in [
            ("  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt", false),
            ("   0: 00000000:0050 00000000:0000 0A 00000000:00000000 00:00000000 00000000 0", false),
            ("   0: 00000000:0050 00000000:0000 0A 00000000:00000002 00:00000000 00000000 0", true),
            ("   1: 0203000A:0050 0303000A:A3F2 03 00000000:00000000 01:00000062 00000000 0", true),
            ("   2: 0203000A:0050 0303000A:A3F4 01 00000000:00000017 00:00000000 00000000 0", false),
            ("   3: 0A", false),
            ("", false),
        ] {
            assert_eq!(has_pending_connection(line), waiting, "{line}");
        }
    }

    #[tokio::test]
    async fn a_program_has_limited_time_to_accept_its_waiting_connections() {
        if !nix::unistd::geteuid().is_root() {
            rswarm_testing::skip!("network namespaces need root");
            return;
        }
        let (accept, requested) = mpsc::channel::<()>();
        let (ready, thread) = tokio::sync::oneshot::channel();
        let program = std::thread::spawn(move || {
            unshare(CloneFlags::CLONE_NEWNET).unwrap();
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                use rswarm_netoverlay::device::{link::Links, netns::Netns};
                Links::open(&Netns::current().unwrap()).unwrap().set_up("lo").await.unwrap();
            });
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            ready.send(nix::unistd::gettid().as_raw()).unwrap();
            requested.recv().unwrap();
            let (server, _) = listener.accept().unwrap();
            requested.recv().unwrap();
            drop((client, server));
        });
        let thread = thread.await.unwrap();
        assert!(has_queued_connections(thread).unwrap());
        let began = Instant::now();
        wait_until_drained(thread, async {}).await;
        assert!(began.elapsed() >= DRAIN_TIMEOUT);
        accept.send(()).unwrap();
        wait_until_drained(thread, async {}).await;
        assert!(!has_queued_connections(thread).unwrap(), "all have been accepted");
        assert!(
            !has_queued_connections(std::process::id() as i32).unwrap(),
            "the machine's own network is not waited for"
        );
        accept.send(()).unwrap();
        program.join().unwrap();
    }
}
