//! Integration tests that run a gateway between clients and tasks.

mod clients;
mod odd;
mod proxy;
mod serve;

use rswarm_gateway::{Gateway, Workers};
use std::num::NonZero;
use std::sync::{Arc, LazyLock};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// Serves a port on several threads, as a node does.
fn serve_on_workers(
    gateway: &Arc<Gateway>,
    listener: TcpListener,
    is_tls: bool,
    closing: &CancellationToken,
) {
    static WORKERS: LazyLock<Workers> =
        LazyLock::new(|| Workers::start(NonZero::new(3).expect("not zero")).expect("threads"));
    let listener = listener.into_std().expect("a listener");
    tokio::spawn(gateway.clone().serve_on(WORKERS.clone(), listener, is_tls, closing.clone()));
}
