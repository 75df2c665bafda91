//! A client's connection, as its requests see it.

use crate::connection_limiter::ConnectionPermit;
use crate::gateway::Gateway;
use crate::origin::ConnectionInfo;
use crate::timeouts::ConnectionActivity;
use std::sync::Arc;

/// The state of one client connection, shared by its requests.
pub(crate) struct Client {
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) connection_info: ConnectionInfo,
    /// The server name (SNI) for which the client received a certificate.
    pub(crate) server_name: Option<String>,
    pub(crate) activity: Arc<ConnectionActivity>,
    /// The connection's permit. A tunnel holds it after an upgrade.
    pub(crate) permit: Arc<ConnectionPermit>,
}
