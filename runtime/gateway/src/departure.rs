//! Shortens the TCP timeout of connections to tasks that were removed from the routing table. A draining task still
//! acknowledges packets, so it is unaffected. A task on a lost node does not, so its requests fail quickly instead of
//! waiting for the normal timeout, which allows for a daemon restart.

use crate::coalesce;
use crate::stream::Stream;
use crate::table::{Table, Task};
use crate::when_woken::poll_when_woken;
use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle, set_tcp_keepintvl, set_tcp_user_timeout};
use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::watch;

/// The `TCP_USER_TIMEOUT` for a task that was removed from the routing table.
const USER_TIMEOUT_MS: u32 = 5_000;
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The tasks in the latest routing table.
#[derive(Clone, Debug, Default)]
pub(crate) struct ActiveTasks(watch::Sender<BTreeSet<Task>>);

/// An upstream connection that shortens its TCP timeout when its task is removed from the routing table.
pub(crate) struct TaskStream {
    socket: TcpStream,
    task_removed: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

impl ActiveTasks {
    pub(crate) fn update(&self, table: &Table) {
        let tasks: BTreeSet<Task> =
            table.services.iter().flat_map(|service| &service.tasks).copied().collect();
        self.0.send_if_modified(|current| {
            let has_removals = !current.is_subset(&tasks);
            *current = tasks;
            has_removals
        });
    }

    pub(crate) fn wrap_stream(&self, socket: TcpStream, task: Task) -> TaskStream {
        let mut tasks = self.0.subscribe();
        let departure = async move { drop(tasks.wait_for(|tasks| !tasks.contains(&task)).await) };
        TaskStream { socket, task_removed: Some(Box::pin(poll_when_woken(departure))) }
    }
}

impl TaskStream {
    /// A connection whose timeout never changes.
    pub(crate) fn unwatched(socket: TcpStream) -> Self {
        Self { socket, task_removed: None }
    }

    /// If the socket would block and its task has been removed from the routing table, shortens the TCP timeout. Passes
    /// `polled` through.
    fn shorten_timeout_if_removed<T>(
        &mut self,
        cx: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if polled.is_pending() && self.task_removed.as_mut().is_some_and(|it| it.as_mut().poll(cx).is_ready())
        {
            self.task_removed = None;
            set_tcp_user_timeout(&self.socket, USER_TIMEOUT_MS)?;
            set_tcp_keepintvl(&self.socket, PROBE_INTERVAL)?;
            set_socket_keepalive(&self.socket, true)?;
            set_tcp_keepidle(&self.socket, PROBE_INTERVAL)?;
        }
        polled
    }
}

impl Stream for TaskStream {
    fn tcp_socket(&self) -> Option<&TcpStream> {
        Some(&self.socket)
    }
}

impl AsyncRead for TaskStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.socket).poll_read(cx, buffer);
        self.shorten_timeout_if_removed(cx, polled)
    }
}

impl AsyncWrite for TaskStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.socket).poll_write(cx, bytes);
        self.shorten_timeout_if_removed(cx, polled)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = coalesce::poll_send(&mut self.socket, cx, parts);
        self.shorten_timeout_if_removed(cx, polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::Service;
    use rustix::net::sockopt::tcp_user_timeout;
    use std::net::Ipv4Addr;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn a_removed_task_may_still_respond_but_times_out_if_unresponsive() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
        let socket =
            TcpStream::connect(listener.local_addr().expect("an address")).await.expect("it listens");
        let (mut server, _) = listener.accept().await.expect("a connection");
        let active_tasks = ActiveTasks::default();
        let task = Task { network: 7, address: Ipv4Addr::LOCALHOST };
        let services = vec![Service { tasks: vec![task], ..Service::default() }];
        active_tasks.update(&Table { services, ..Table::default() });
        let mut stream = active_tasks.wrap_stream(socket, task);
        for timeout in [0, USER_TIMEOUT_MS] {
            let (read, written) = tokio::join!(biased; stream.read_u8(), server.write_u8(7));
            assert_eq!((read.ok(), written.ok()), (Some(7), Some(())));
            assert_eq!(tcp_user_timeout(&stream.socket), Ok(timeout));
            active_tasks.update(&Table::default());
        }
    }
}
