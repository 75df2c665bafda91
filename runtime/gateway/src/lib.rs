//! The gateway of a node: a reverse proxy that serves HTTP for the cluster's services, on ports 80 and 443.
//!
//! The gateway is a separate process, so input from the Internet is never parsed by a process that holds the cluster's
//! keys, and connections outlive the daemon. The daemon sends it a complete [`table::Table`] on every change, and opens
//! the connections to tasks. `rswarm-routes` decides which service handles a request.

#![forbid(unsafe_code)]

mod apr1;
mod body;
mod canary;
mod certificates;
mod client;
mod coalesce;
mod compress;
mod connection_limiter;
mod connector;
mod cors;
mod counts;
mod daemon_protocol;
mod departure;
mod dispatch;
mod exchange;
mod forward;
mod forward_auth;
mod gateway;
mod headers;
mod limits;
mod listener;
mod lock;
mod log;
mod meter;
mod middleware;
mod origin;
mod passwords;
mod proxy_protocol;
mod request_line;
mod response_watch;
mod silence;
mod socket_pool;
mod stream;
pub mod table;
mod task_load;
mod tasks;
mod timeouts;
mod tls;
mod tunnel;
mod ui;
mod upgrade;
mod upload;
mod upstream_tls;
mod view;
mod wake;
mod wake_queues;
mod webhook;
mod when_woken;
mod workers;

pub use canary::{AttemptId, CanaryCounts, CanaryLedger, Outcome, Outcomes, Phase, Quality, SILENCES_MS};
pub use certificates::{certificate_names, check_key_pair};
pub use connector::{Connector, DaemonClient};
pub use counts::{LATENCIES_MS, RequestCounts};
pub use daemon_protocol::{
    ConnectRequest, REFUSED, RESPONSE_OK, Request, SOCKETS_MAX, SocketsRequest, UNREACHABLE, UiRequest,
    WEBHOOK_BYTES_MAX, WakeRequest, WebhookRequest,
};
pub use gateway::{Gateway, LoadCounts};
pub use meter::DemandCounts;
pub use timeouts::ClientTimeouts;
pub use workers::Workers;
