//! The overlay's UDP socket, which batches segments in both directions (`UDP_SEGMENT`, `UDP_GRO`).

use std::{
    io, mem,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6, UdpSocket},
    os::fd::{AsFd, AsRawFd, BorrowedFd},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use rustix::event::{PollFd, PollFlags, Timespec};
use socket2::{Domain, Socket, Type};

/// The requested size of the socket buffers, in bytes. Bursts from many peers can arrive at once.
const BUFFER_BYTES: libc::c_int = 8 << 20;
/// How long one send may wait for space in the socket's buffer.
const SEND_TIMEOUT: Duration = Duration::from_millis(5);
/// Largest UDP payload, in bytes.
pub const DATAGRAM_MAX: usize = 65507;
/// The size of the control message buffer for one call, in 8-byte words.
const CMSG_BUFFER_WORDS: usize = 12;

/// A non-blocking UDP socket with segmentation offload.
#[derive(Debug)]
pub struct Udp {
    socket: UdpSocket,
    /// Whether IPv4 addresses have to be mapped into IPv6 (RFC 4291, 2.5.5.2).
    is_ipv6: bool,
    /// Whether UDP segmentation offload (GSO) works. Cleared when the kernel or the device rejects it.
    supports_gso: AtomicBool,
}

/// The result of one read: datagrams of `segment` bytes from one sender; the last one may be shorter.
#[derive(Debug, Clone, Copy)]
pub struct Received {
    /// The number of bytes that were read into the buffer.
    pub length: usize,
    /// Length of each datagram, in bytes; at least 1.
    pub segment: usize,
    /// The sender's address, and the local address to which the datagrams were sent.
    pub path: Path,
}

/// The remote and local addresses of a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Path {
    /// The peer's address.
    pub remote: SocketAddr,
    /// This node's address; `None` lets the kernel choose. A node often has several addresses, especially with IPv6,
    /// and a peer accepts responses only from the address that it dialed.
    pub local: Option<IpAddr>,
}

impl Udp {
    /// Binds `address` in the calling thread's network namespace. A wildcard is dual-stack if the kernel has IPv6.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        if !address.ip().is_unspecified() {
            return Self::bind_exactly(address);
        }
        match Self::bind_exactly((Ipv6Addr::UNSPECIFIED, address.port()).into()) {
            Err(error) if error.raw_os_error() == Some(libc::EAFNOSUPPORT) => {
                Self::bind_exactly((Ipv4Addr::UNSPECIFIED, address.port()).into())
            }
            bound => bound,
        }
    }

    fn bind_exactly(address: SocketAddr) -> io::Result<Self> {
        let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
        for (forced, fallback) in
            [(libc::SO_RCVBUFFORCE, libc::SO_RCVBUF), (libc::SO_SNDBUFFORCE, libc::SO_SNDBUF)]
        {
            if set_socket_option(&socket, libc::SOL_SOCKET, forced, BUFFER_BYTES).is_err() {
                // Without `CAP_NET_ADMIN`, the kernel caps the size at the system limit.
                set_socket_option(&socket, libc::SOL_SOCKET, fallback, BUFFER_BYTES)?;
            }
        }
        // QUIC probes the path MTU; the kernel must neither fragment nor trust a forged ICMP error.
        set_socket_option(&socket, libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, libc::IP_PMTUDISC_PROBE)?;
        let is_wildcard = libc::c_int::from(address.ip().is_unspecified());
        if address.is_ipv4() {
            set_socket_option(&socket, libc::IPPROTO_IP, libc::IP_PKTINFO, is_wildcard)?;
        } else {
            socket.set_only_v6(false)?;
            set_socket_option(
                &socket,
                libc::IPPROTO_IPV6,
                libc::IPV6_MTU_DISCOVER,
                libc::IPV6_PMTUDISC_PROBE,
            )?;
            set_socket_option(&socket, libc::IPPROTO_IPV6, libc::IPV6_RECVPKTINFO, is_wildcard)?;
        }
        // Old kernels (before 5.0) may lack UDP GRO and GSO; each datagram then needs its own system call.
        let _ = set_socket_option(&socket, libc::SOL_UDP, libc::UDP_GRO, 1);
        let segments = set_socket_option(&socket, libc::SOL_UDP, libc::UDP_SEGMENT, 0).is_ok();
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        Ok(Self {
            socket: socket.into(),
            is_ipv6: address.is_ipv6(),
            supports_gso: AtomicBool::new(segments),
        })
    }

    /// Returns the address to which the socket is bound.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Sends `bytes` as datagrams of `segment` bytes. Datagrams that cannot be sent are dropped.
    pub fn send(&self, to: Path, bytes: &[u8], segment: usize) {
        if bytes.len() > segment && self.supports_gso.load(Ordering::Relaxed) {
            match self.send_with_retry(to, bytes, Some(segment)) {
                // EIO means that the device cannot segment at all. After any other error, which may be temporary, the
                // datagrams are sent one by one this time.
                Err(error) if error.raw_os_error() == Some(libc::EIO) => {
                    self.supports_gso.store(false, Ordering::Relaxed);
                }
                Err(error) if matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EMSGSIZE)) => {}
                _ => return,
            }
        }
        for datagram in bytes.chunks(segment.max(1)) {
            if let Err(error) = self.send_with_retry(to, datagram, None) {
                tracing::trace!(?to, %error, "datagram not sent");
            }
        }
    }

    fn send_with_retry(&self, to: Path, bytes: &[u8], segment: Option<usize>) -> io::Result<()> {
        match self.send_once(to, bytes, segment) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let timeout = Timespec {
                    tv_sec: 0,
                    tv_nsec: i64::try_from(SEND_TIMEOUT.as_nanos()).expect("the send timeout fits in an i64"),
                };
                let mut fds = [PollFd::new(&self.socket, PollFlags::OUT)];
                rustix::event::poll(&mut fds, Some(&timeout))?;
                self.send_once(to, bytes, segment)
            }
            result => result,
        }
    }

    fn send_once(&self, to: Path, bytes: &[u8], segment: Option<usize>) -> io::Result<()> {
        let mapped = |ip| match ip {
            IpAddr::V4(ip) if self.is_ipv6 => IpAddr::V6(ip.to_ipv6_mapped()),
            ip => ip,
        };
        let mut remote = to.remote;
        let local = to.local.map(mapped);
        remote.set_ip(mapped(remote.ip()));
        let to = socket2::SockAddr::from(remote);
        let mut iov = libc::iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() };
        let mut control = [0u64; CMSG_BUFFER_WORDS];
        // SAFETY: all-zero is a valid msghdr.
        let mut message: libc::msghdr = unsafe { mem::zeroed() };
        message.msg_name = to.as_ptr().cast_mut().cast();
        message.msg_namelen = to.len();
        message.msg_iov = &raw mut iov;
        message.msg_iovlen = 1;
        let mut used = 0;
        if let Some(segment) = segment {
            let segment = u16::try_from(segment).map_err(|_| io::Error::from_raw_os_error(libc::EINVAL))?;
            used += write_cmsg(&mut control[used..], libc::SOL_UDP, libc::UDP_SEGMENT, segment);
        }
        let rest = &mut control[used..];
        used += match local {
            Some(IpAddr::V4(ip)) => write_cmsg(rest, libc::IPPROTO_IP, libc::IP_PKTINFO, ipv4_source(ip)),
            Some(IpAddr::V6(ip)) => write_cmsg(rest, libc::IPPROTO_IPV6, libc::IPV6_PKTINFO, ipv6_source(ip)),
            None => 0,
        };
        message.msg_control = control.as_mut_ptr().cast();
        message.msg_controllen = used * 8;
        // SAFETY: every pointer in `message` lives until the call returns, and the call only reads through
        // them.
        let sent = unsafe { libc::sendmsg(self.socket.as_raw_fd(), &raw const message, libc::MSG_NOSIGNAL) };
        if sent < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
    }

    /// Reads a batch of datagrams from one sender; `None` if none is queued. Bytes that do not fit into `buffer` are
    /// lost, so it should hold [`DATAGRAM_MAX`] bytes.
    pub fn receive(&self, buffer: &mut [u8]) -> Option<Received> {
        loop {
            match self.receive_once(buffer) {
                Ok(None) => {}
                Ok(Some(received)) => return Some(received),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return None,
                Err(error) => {
                    tracing::trace!(%error, "cannot read from the overlay's socket");
                    return None;
                }
            }
        }
    }

    fn receive_once(&self, buffer: &mut [u8]) -> io::Result<Option<Received>> {
        let mut iov = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
        let mut control = [0u64; CMSG_BUFFER_WORDS];
        // SAFETY: all-zero is a valid `msghdr` and a valid `sockaddr_storage`.
        let (mut message, mut from): (libc::msghdr, libc::sockaddr_storage) = unsafe { mem::zeroed() };
        message.msg_name = (&raw mut from).cast();
        message.msg_namelen = mem::size_of::<libc::sockaddr_storage>() as libc::socklen_t;
        message.msg_iov = &raw mut iov;
        message.msg_iovlen = 1;
        message.msg_control = control.as_mut_ptr().cast();
        message.msg_controllen = mem::size_of_val(&control);
        // SAFETY: every pointer in `message` lives until the call returns and its length is the buffer's.
        let length = unsafe { libc::recvmsg(self.socket.as_raw_fd(), &raw mut message, 0) };
        let length = usize::try_from(length).map_err(|_| io::Error::last_os_error())?;
        let mut segment = length;
        let mut local = None;
        // SAFETY: the kernel has filled in `msg_controllen` bytes of well-formed headers, which these macros
        // walk.
        unsafe {
            let mut header = libc::CMSG_FIRSTHDR(&raw const message);
            while !header.is_null() {
                let data = libc::CMSG_DATA(header);
                match ((*header).cmsg_level, (*header).cmsg_type) {
                    (libc::SOL_UDP, libc::UDP_GRO) => {
                        segment =
                            usize::try_from(data.cast::<libc::c_int>().read_unaligned()).unwrap_or(length);
                    }
                    (libc::IPPROTO_IP, libc::IP_PKTINFO) => {
                        let info = data.cast::<libc::in_pktinfo>().read_unaligned();
                        local = Some(IpAddr::from(info.ipi_spec_dst.s_addr.to_ne_bytes()));
                    }
                    (libc::IPPROTO_IPV6, libc::IPV6_PKTINFO) => {
                        let info = data.cast::<libc::in6_pktinfo>().read_unaligned();
                        local = Some(Ipv6Addr::from(info.ipi6_addr.s6_addr).to_canonical());
                    }
                    _ => {}
                }
                header = libc::CMSG_NXTHDR(&raw const message, header);
            }
        }
        let Some(mut remote) = to_socket_addr(&from) else { return Ok(None) };
        remote.set_ip(remote.ip().to_canonical());
        Ok(Some(Received { length, segment: segment.clamp(1, length.max(1)), path: Path { remote, local } }))
    }
}

impl AsFd for Udp {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// The control message that sets the source address of an IPv4 datagram.
pub(crate) fn ipv4_source(source: Ipv4Addr) -> libc::in_pktinfo {
    let ipi_spec_dst = libc::in_addr { s_addr: u32::from_ne_bytes(source.octets()) };
    libc::in_pktinfo { ipi_ifindex: 0, ipi_spec_dst, ipi_addr: libc::in_addr { s_addr: 0 } }
}

/// The control message that sets the source address of an IPv6 datagram.
pub(crate) fn ipv6_source(source: Ipv6Addr) -> libc::in6_pktinfo {
    libc::in6_pktinfo { ipi6_addr: libc::in6_addr { s6_addr: source.octets() }, ipi6_ifindex: 0 }
}

/// Writes a control message to the start of `control`, and returns the number of words that it takes.
fn write_cmsg<T: Copy>(control: &mut [u64], level: libc::c_int, kind: libc::c_int, value: T) -> usize {
    let size = mem::size_of::<T>() as u32;
    // SAFETY: the slice is aligned for a header, and indexing checks that the header and the value fit.
    unsafe {
        let message = libc::CMSG_SPACE(size) as usize / 8;
        let header = control[..message].as_mut_ptr().cast::<libc::cmsghdr>();
        (*header).cmsg_level = level;
        (*header).cmsg_type = kind;
        (*header).cmsg_len = libc::CMSG_LEN(size) as usize;
        libc::CMSG_DATA(header).cast::<T>().write_unaligned(value);
        message
    }
}

fn set_socket_option(
    socket: &Socket,
    level: libc::c_int,
    option: libc::c_int,
    value: libc::c_int,
) -> io::Result<()> {
    // SAFETY: the pointer and length describe `value`.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            level,
            option,
            (&raw const value).cast(),
            mem::size_of_val(&value) as libc::socklen_t,
        )
    };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

fn to_socket_addr(from: &libc::sockaddr_storage) -> Option<SocketAddr> {
    match libc::c_int::from(from.ss_family) {
        libc::AF_INET => {
            // SAFETY: the family says which type the storage holds, and the storage is large enough for all.
            let from: &libc::sockaddr_in = unsafe { &*(&raw const *from).cast() };
            let ip = Ipv4Addr::from(u32::from_be(from.sin_addr.s_addr));
            Some(SocketAddrV4::new(ip, u16::from_be(from.sin_port)).into())
        }
        libc::AF_INET6 => {
            // SAFETY: with `AF_INET6`, the storage holds a `sockaddr_in6`, and is large enough for one.
            let from: &libc::sockaddr_in6 = unsafe { &*(&raw const *from).cast() };
            let ip = Ipv6Addr::from(from.sin6_addr.s6_addr);
            Some(
                SocketAddrV6::new(ip, u16::from_be(from.sin6_port), from.sin6_flowinfo, from.sin6_scope_id)
                    .into(),
            )
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wait(socket: &Udp) {
        let timeout = Timespec { tv_sec: 5, tv_nsec: 0 };
        let mut fds = [PollFd::new(socket, PollFlags::IN)];
        assert_eq!(rustix::event::poll(&mut fds, Some(&timeout)).unwrap(), 1);
    }

    #[test]
    fn segments_arrive_whole_and_in_order() {
        let here: SocketAddr = "127.0.0.1:0".parse().unwrap();
        let a = Udp::bind(here).unwrap();
        let b = Udp::bind(here).unwrap();
        let sent: Vec<u8> = (0..10_500u32).map(|at| (at % 251) as u8).collect();
        a.send(Path { remote: b.local_addr().unwrap(), local: None }, &sent, 1000);
        let mut got = vec![];
        let mut buffer = [0; DATAGRAM_MAX];
        while got.len() < sent.len() {
            wait(&b);
            while let Some(received) = b.receive(&mut buffer) {
                assert_eq!(received.path.remote, a.local_addr().unwrap());
                assert!(received.segment == 1000 || received.length == 500);
                got.extend_from_slice(&buffer[..received.length]);
            }
        }
        assert_eq!(got, sent);
    }
}
