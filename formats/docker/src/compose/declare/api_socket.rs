//! Mounts the Docker socket into a container, and sets the service's API role.

use super::{Cursor, Draft};
use rswarm_control::model::{API_LABEL, ApiSocket, Mount, Propagation};

/// The default path of the socket.
const DOCKER_SOCKET_PATH: &str = "/var/run/docker.sock";

/// Bind-mounts the Docker socket if the service sets `use_api_socket: true`.
pub(super) fn mount(from: &Cursor<'_>, into: &mut Draft) {
    if from.boolean() {
        let source = DOCKER_SOCKET_PATH.to_owned();
        let target = DOCKER_SOCKET_PATH.to_owned();
        let propagation = Propagation::default();
        into.container.mounts.push(Mount::Bind {
            source,
            target,
            read_only: false,
            propagation,
            scope: Default::default(),
        });
    }
}

/// Translates `x-api: ROLE` into the label that grants the service this role.
pub(super) fn parse_api_role(from: &Cursor<'_>, into: &mut Draft) {
    let Some(value) = from.get("x-api") else { return };
    let Some(role) = value.parse_one_of(&ApiSocket::ALL.map(|role| (role.name(), role))) else { return };
    let label = into.labels.insert(API_LABEL.to_owned(), role.name().to_owned());
    if label.is_some_and(|label| label != role.name()) {
        value.reject(format!("conflicts with the role in the label `{API_LABEL}`; remove one of them"));
    }
}
