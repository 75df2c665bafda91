//! The gateway of a node: it answers HTTP for the services of the cluster, on ports 80 and 443.
//!
//! A gateway is a process of its own. Bytes from the Internet are not read by a process that holds the cluster's keys, and
//! connections outlive the daemon. The daemon tells it a whole [`table::Table`] whenever something changes, and makes the
//! connections to tasks. Which service answers is decided by `rswarm-routes`.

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
