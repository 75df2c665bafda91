//! The gateway of a node: a reverse proxy that serves HTTP for the cluster's services, on ports 80 and 443.
//!
//! The gateway is a separate process, so input from the Internet is never parsed by a process that holds the cluster's
//! keys, and connections outlive the daemon. The daemon sends it a complete [`table::Table`] on every change, and opens
//! the connections to tasks. `rswarm-routes` decides which service handles a request.

#![forbid(unsafe_code)]

mod apr1;
mod body;
mod calls;
mod certificates;
mod compress;
mod cors;
mod counts;
mod departure;
mod dispatch;
mod doors;
mod exchange;
mod forward;
mod forward_auth;
mod gateway;
mod guests;
mod headers;
mod limits;
mod log;
mod middleware;
mod opening;
mod origin;
mod passwords;
mod request_line;
mod silence;
mod stock;
pub mod table;
mod tasks;
mod tunnel;
mod upgrade;
mod upload;
mod upstream_tls;
mod view;
mod ways;

pub use calls::{Call, NO_WAY, REACHED, REFUSED, Request, SOCKETS_MAX, Supply};
pub use certificates::{certificate_names, check_key_pair};
pub use counts::{Count, LATENCIES_MS};
pub use gateway::Gateway;
pub use silence::Patience;
pub use ways::{Daemon, Ways};
