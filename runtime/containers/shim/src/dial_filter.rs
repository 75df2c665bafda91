//! A socket filter that prevents outbound connections. Without it, a process could disconnect an accepted socket and
//! reuse it to connect to anything that this machine can reach.

use std::io;
use std::mem;
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::ptr;

const SO_ATTACH_FILTER: i32 = 26;
const SO_LOCK_FILTER: i32 = 44;

const OP_LOAD_BYTE: u16 = 0x30;
const OP_AND: u16 = 0x54;
const JUMP_UNLESS_EQUAL: u16 = 0x15;
const OP_RETURN: u16 = 0x06;

/// The offset of the flags in a TCP header.
const TCP_FLAGS_OFFSET: u32 = 13;
/// The TCP flags SYN and ACK.
const SYN_ACK: u32 = 0x12;

/// Drops SYN-ACK packets. The filter returns the number of bytes of a packet to keep.
static DROP_SYN_ACK: [libc::sock_filter; 5] = [
    bpf_instruction(OP_LOAD_BYTE, 0, TCP_FLAGS_OFFSET),
    bpf_instruction(OP_AND, 0, SYN_ACK),
    bpf_instruction(JUMP_UNLESS_EQUAL, 1, SYN_ACK),
    bpf_instruction(OP_RETURN, 0, 0),
    bpf_instruction(OP_RETURN, 0, u32::MAX),
];

/// Builds an instruction. `skip` is the number of instructions that a jump skips if its condition is false.
const fn bpf_instruction(code: u16, skip: u8, k: u32) -> libc::sock_filter {
    libc::sock_filter { code, jt: 0, jf: skip, k }
}

/// Prevents a listening or connected TCP socket, and the sockets accepted from it, from opening new connections.
/// This is irreversible, and a second call fails.
pub fn forbid_connect(socket: BorrowedFd<'_>) -> io::Result<()> {
    let program =
        libc::sock_fprog { len: DROP_SYN_ACK.len() as u16, filter: DROP_SYN_ACK.as_ptr().cast_mut() };
    set_socket_option(socket, SO_ATTACH_FILTER, &program)?;
    set_socket_option(socket, SO_LOCK_FILTER, &1_i32)
}

fn set_socket_option<T>(socket: BorrowedFd<'_>, option: i32, value: &T) -> io::Result<()> {
    let value = ptr::from_ref(value).cast();
    let length = mem::size_of::<T>() as libc::socklen_t;
    // SAFETY: pointer and length describe a value of the option's type. The kernel copies it and the BPF program.
    let result = unsafe { libc::setsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, option, value, length) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
