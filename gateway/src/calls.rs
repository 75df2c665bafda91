//! The words between a gateway and its daemon about ways to tasks: requests, and answers with sockets.

use crate::table::Task;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use serde::{Deserialize, Serialize};
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use tokio::io::{AsyncWriteExt as _, Interest};
use tokio::net::UnixStream;

/// The most sockets in one answer.
pub const SOCKETS_MAX: usize = 32;
/// The answer of a daemon that has reached the task, or made the sockets.
pub const REACHED: u8 = 1;
/// The answer of a daemon that could not.
pub const REFUSED: u8 = 0;
/// The answer of a daemon that has no way to the task at present.
pub const NO_WAY: u8 = 2;

/// The request for a connection: one line of JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// The task.
    pub task: Task,
    /// The port there.
    pub port: u16,
}

/// The request for sockets that are not connected yet: one line of JSON, too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Supply {
    /// The number of the network.
    pub network: u32,
    /// The number of sockets.
    pub sockets: usize,
}

/// A request to the daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(untagged)]
pub enum Request {
    /// For a connection.
    Call(Call),
    /// For sockets.
    Supply(Supply),
}

/// Sends a request.
pub(crate) async fn ask(stream: &mut UnixStream, request: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(request)?;
    line.push(b'\n');
    stream.write_all(&line).await
}

/// The daemon's answer: one byte, and sockets.
pub(crate) async fn answer(stream: &UnixStream) -> io::Result<(u8, Vec<OwnedFd>)> {
    let receive = || -> io::Result<(u8, Vec<OwnedFd>)> {
        let mut byte = [0];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_MAX))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let flags = RecvFlags::CMSG_CLOEXEC;
        if recvmsg(stream, &mut [IoSliceMut::new(&mut byte)], &mut control, flags)?.bytes == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut sockets = Vec::new();
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(rights) = message {
                sockets.extend(rights);
            }
        }
        Ok((byte[0], sockets))
    };
    stream.async_io(Interest::READABLE, receive).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
    use std::io::IoSlice;
    use std::os::fd::AsFd as _;

    #[tokio::test]
    async fn the_daemon_answers_with_a_socket_or_without() {
        let (daemon, gateway) = UnixStream::pair().expect("a pair");
        daemon.writable().await.expect("it is open");
        daemon.try_write(&[REACHED]).expect("there is room");
        assert!(matches!(answer(&gateway).await, Ok((REACHED, sockets)) if sockets.is_empty()));
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        let sockets = [daemon.as_fd()];
        control.push(SendAncillaryMessage::ScmRights(&sockets));
        sendmsg(&daemon, &[IoSlice::new(&[REACHED])], &mut control, SendFlags::empty())
            .expect("there is room");
        assert!(matches!(answer(&gateway).await, Ok((REACHED, sockets)) if sockets.len() == 1));
        drop(daemon);
        assert!(answer(&gateway).await.is_err());
    }
}
