//! The overlay's decisions, as functions of what is known: where a packet goes, how it is cut and joined,
//! which backend a connection gets, what a name means. No sockets, clocks or threads.

pub mod balance;
pub mod connect_retry;
pub mod datagram;
pub mod draining;
pub mod exited_tasks;
pub mod fast;
pub mod flows;
pub mod forward;
pub mod names;
pub mod policy;
pub mod proxy;
pub mod released_addresses;
pub mod replay;
pub mod segment;
pub mod too_big;
