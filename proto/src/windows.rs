//! HTTP/2 flow-control windows.
//!
//! Calls share connections. Streams that nobody reads, such as logs in a pager, must not use up the window of their
//! connection: they would block all other calls, and between nodes also the leader's messages to a node. So the
//! connection window is large enough for hundreds of streams, and only the stream windows limit a sender.

/// The HTTP/2 flow-control window of a connection, in bytes.
pub const CONNECTION_BYTES: u32 = 1 << 30;
/// The HTTP/2 flow-control window of a stream on the daemon's socket, in bytes.
pub const LOCAL_STREAM_BYTES: u32 = 128 << 10;
/// The largest frame that a node accepts in responses, in bytes. With the default of 16 KiB, each frame of a bulk
/// transfer costs a system call.
pub const FRAME_BYTES: u32 = 256 << 10;
