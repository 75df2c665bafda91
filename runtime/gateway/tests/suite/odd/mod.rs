//! Malformed and hostile clients, and proxies in front of the gateway. Everything runs on the loopback interface.

mod fixture;
mod http1;
mod http2;
mod proxies;
mod resets;
mod tls;
