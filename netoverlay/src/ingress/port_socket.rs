//! The socket of a published UDP port. Clients reach it at any address of this node, and accept a response only from
//! the address that they used.

use std::{
    io::{self, IoSlice, IoSliceMut},
    net::{IpAddr, Ipv6Addr, SocketAddr},
    os::fd::{AsFd, AsRawFd, BorrowedFd},
};

use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt,
    sockopt::{Ipv4PacketInfo, Ipv6RecvPacketInfo},
};
use tokio::{io::Interest, net::UdpSocket};

use crate::peer::{ipv4_source, ipv6_source};

/// The socket of a published UDP port, which can reply from the address that a client sent to.
pub(super) struct PortSocket(UdpSocket);

impl PortSocket {
    /// Makes the kernel report the destination address of each datagram.
    pub fn new(socket: UdpSocket) -> io::Result<Self> {
        match socket.local_addr()? {
            SocketAddr::V4(_) => setsockopt(&socket, Ipv4PacketInfo, &true)?,
            SocketAddr::V6(_) => setsockopt(&socket, Ipv6RecvPacketInfo, &true)?,
        }
        Ok(Self(socket))
    }

    /// Receives a datagram, and returns its length, its sender and the local address that it was sent to. Cancel-safe.
    pub async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr, Option<IpAddr>)> {
        let take = || {
            let mut space = nix::cmsg_space!(libc::in6_pktinfo);
            let mut parts = [IoSliceMut::new(buffer)];
            let flags = MsgFlags::empty();
            let received =
                recvmsg::<SockaddrStorage>(self.0.as_raw_fd(), &mut parts, Some(&mut space), flags)?;
            let from = received.address.and_then(|from| {
                let v4 = from.as_sockaddr_in().map(|from| SocketAddr::V4((*from).into()));
                v4.or_else(|| from.as_sockaddr_in6().map(|from| SocketAddr::V6((*from).into())))
            });
            let local = received.cmsgs()?.find_map(|message| match message {
                ControlMessageOwned::Ipv4PacketInfo(info) => {
                    Some(info.ipi_spec_dst.s_addr.to_ne_bytes().into())
                }
                ControlMessageOwned::Ipv6PacketInfo(info) => Some(Ipv6Addr::from(info.ipi6_addr.s6_addr))
                    .filter(|to| !to.is_multicast())
                    .map(IpAddr::V6),
                _ => None,
            });
            Ok((received.bytes, from.ok_or(io::ErrorKind::InvalidData)?, local))
        };
        self.0.async_io(Interest::READABLE, take).await
    }

    /// Responds to `client` from `local`, the address that the client sent to.
    pub async fn send_reply(&self, data: &[u8], client: SocketAddr, local: Option<IpAddr>) -> io::Result<()> {
        let send = || {
            let (v4, v6);
            let control = match local {
                Some(IpAddr::V4(source)) => {
                    v4 = ipv4_source(source);
                    Some(ControlMessage::Ipv4PacketInfo(&v4))
                }
                Some(IpAddr::V6(source)) => {
                    v6 = ipv6_source(source);
                    Some(ControlMessage::Ipv6PacketInfo(&v6))
                }
                None => None,
            };
            let to = SockaddrStorage::from(client);
            sendmsg(
                self.0.as_raw_fd(),
                &[IoSlice::new(data)],
                control.as_slice(),
                MsgFlags::empty(),
                Some(&to),
            )?;
            Ok(())
        };
        self.0.async_io(Interest::WRITABLE, send).await
    }
}

impl AsFd for PortSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[tokio::test]
    async fn replies_come_from_the_address_that_the_client_contacted() {
        let port_socket = PortSocket::new(UdpSocket::bind("0.0.0.0:0").await.unwrap()).unwrap();
        let port = port_socket.0.local_addr().unwrap().port();
        for last in 1..4 {
            let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            // A connected socket accepts datagrams from this address only.
            client.connect((Ipv4Addr::new(127, 0, 0, last), port)).await.unwrap();
            client.send(b"who").await.unwrap();
            let (length, from, local) = port_socket.receive(&mut [0; 9]).await.unwrap();
            assert_eq!((length, from), (3, client.local_addr().unwrap()));
            port_socket.send_reply(b"me", from, local).await.unwrap();
            assert_eq!(client.recv(&mut [0; 9]).await.unwrap(), 2);
        }
    }
}
