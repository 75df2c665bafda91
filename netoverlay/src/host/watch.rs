//! Keeps the [`HostRules`] in place while other programs reload the firewall, and publishes any remaining problems.
//!
//! Forwarding and firewall exceptions are maintained by separate tasks, so that a slow `firewall-cmd` never delays the
//! filter that keeps the host from acting as a router.

use std::{sync::Arc, time::Duration};

use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{Firewall, HostRules, exceptions::has_legacy_filter};
use crate::{
    device::{changes::ChangeListener, format_error_chain, netns::Netns},
    supervisor::Supervised,
};

/// The debounce interval for notifications, which arrive in bursts.
const DEBOUNCE: Duration = Duration::from_millis(200);
/// The poll interval for changes that the kernel does not announce.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which everything is checked even without a notification.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);

/// The state of the host at the last sync.
#[derive(Debug, Clone, Default)]
pub(crate) struct HostState {
    /// A snapshot of the firewall, taken after rswarm's exceptions were added.
    pub firewall: Arc<Firewall>,
    /// Why forwarding or masquerading could not be set up.
    pub forwarding_error: Option<String>,
}

/// A handle of the tasks that maintain the host's rules.
#[derive(Debug)]
pub(crate) struct HostWatch {
    requests: [mpsc::Sender<oneshot::Sender<()>>; 2],
}

#[derive(Debug, Clone, Copy)]
enum RuleGroup {
    Forwarding,
    Exceptions,
}

impl HostWatch {
    /// Starts the background tasks. They run until `stop` is canceled, and leave the rules in place.
    pub fn start(
        host: &Netns,
        state: &watch::Sender<HostState>,
        tracker: &TaskTracker,
        stop: &CancellationToken,
    ) -> Self {
        let requests = [RuleGroup::Forwarding, RuleGroup::Exceptions].map(|part| {
            let (sender, mut requests) = mpsc::channel(4);
            let host = host.clone();
            let state = state.clone();
            let stop = stop.clone();
            tracker.spawn(stop.run_until_cancelled_owned(async move {
                let mut supervised = Supervised::new("host rules");
                while supervised.run_catching_panic(maintain(part, &host, &state, &mut requests)).await {}
            }));
            sender
        });
        Self { requests }
    }

    /// Waits, for at most `timeout`, until the rules match the uplinks that exist now.
    pub async fn sync(&self, timeout: Duration) {
        let syncs = self.requests.iter().map(|requests| async move {
            let (reply, response) = oneshot::channel();
            if requests.send(reply).await.is_ok() {
                let _ = response.await;
            }
        });
        if tokio::time::timeout(timeout, futures_util::future::join_all(syncs)).await.is_err() {
            tracing::warn!("the host's firewall is slow to update; egress may be delayed");
        }
    }
}

async fn maintain(
    part: RuleGroup,
    host: &Netns,
    state: &watch::Sender<HostState>,
    requests: &mut mpsc::Receiver<oneshot::Sender<()>>,
) {
    let changes = ChangeListener::subscribe(host).inspect_err(|error| {
        tracing::debug!(error = format_error_chain(error), "polling the host's firewall for changes");
    });
    let mut rules = HostRules::new(host.clone());
    let mut reply = None::<oneshot::Sender<()>>;
    let mut last_error = None;
    loop {
        let result = match part {
            RuleGroup::Forwarding => rules.sync_forwarding().await,
            RuleGroup::Exceptions => rules.sync_exceptions().await,
        };
        let error = result.err().map(|error| format_error_chain(&error));
        if let Some(error) = error.as_ref().filter(|_| error != last_error) {
            tracing::warn!(error, "cannot set up egress for containers");
        }
        last_error = error;
        let mut polls = changes.is_err();
        match part {
            RuleGroup::Forwarding => {
                polls |= last_error.is_some();
                state.send_modify(|state| state.forwarding_error.clone_from(&last_error));
            }
            RuleGroup::Exceptions => {
                let firewall = Arc::new(Firewall::read(host).await.unwrap_or_default());
                polls |= firewall.has_legacy();
                state.send_modify(|state| state.firewall = firewall);
            }
        }
        if let Some(reply) = reply.take() {
            // The caller may have stopped waiting.
            let _ = reply.send(());
        }
        let changed = async {
            tokio::time::sleep(DEBOUNCE).await;
            match &changes {
                Ok(changes) => changes.next().await,
                Err(_) => std::future::pending().await,
            }
        };
        tokio::select! {
            Some(request) = requests.recv() => reply = Some(request),
            _ = tokio::time::timeout(if polls { POLL_INTERVAL } else { RESYNC_INTERVAL }, changed) => {}
            () = legacy_filter_loaded(), if matches!(part, RuleGroup::Exceptions) && !polls => {}
        }
    }
}

/// Returns when a program first uses `iptables-legacy`, which the kernel does not announce.
async fn legacy_filter_loaded() {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if has_legacy_filter() {
            return;
        }
    }
}
