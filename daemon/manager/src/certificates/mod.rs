//! Obtains certificates for the hostnames of routes, on the leader. `control::certificates` decides which are due; this
//! module talks to the CA, and stores each certificate with its key as a secret, which distributes it to all gateways.

mod account;
mod challenge;
mod dns;
mod failure;
mod https;
mod order;
mod renewal_info;

pub(crate) use account::decode_external_account_key;

use super::cluster::{Cluster, WriteError};
use super::deltas::DeltaPublisher;
use super::internal_ca::InternalRootCa;
use super::leader::wait_for_change;
use super::session_progress::SessionProgress;
use anyhow::{Context as _, Result, bail};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rswarm_base::clock;
use rswarm_base::identity::ca;
use rswarm_base::rpc::dial::Dialer;
use rswarm_control::admission::{FileObjectSpec, Request, RequestResult};
use rswarm_control::ids::PayloadId;
use rswarm_control::model::{
    ACME_LABEL, CERTIFICATE_LABEL, FileObject, FileObjectKind, HostCertificate, Labels, NodeStatus,
    RedactedBytes,
};
use rswarm_control::rules::certificates::{self, Issuer, OrderError};
use rswarm_control::state::{Change, State};
use rswarm_control::time::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

/// The maximum number of concurrent orders.
const CONCURRENT_ORDERS_MAX: usize = 10;
/// How long an order may take.
const ORDER_TIMEOUT: Duration = Duration::from_secs(300);
/// The delay after a failed write, and between two polls of a state that keeps changing.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The maximum sleep, which limits the effect of a clock jump.
const SLEEP_MAX: Duration = Duration::from_secs(10);
/// The retry delay after an internal cluster error.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Manages ACME orders for one leader.
#[derive(Clone)]
pub struct OrderManager {
    cluster: Cluster,
    session_progress: Arc<SessionProgress>,
    tables: Arc<DeltaPublisher>,
    dialer: Arc<Dialer>,
    /// Held during account lookup, so that only one account is registered.
    account: Arc<Mutex<Option<account::UnstoredAccount>>>,
}

/// Caches the DNS names and validity period of each certificate, keyed by the ID of its secret's payload.
#[derive(Default)]
struct CertificateCoverage(BTreeMap<PayloadId, (Vec<String>, Range<u64>)>);

impl OrderManager {
    /// Creates the order manager for a leader.
    pub fn new(
        cluster: Cluster,
        session_progress: Arc<SessionProgress>,
        tables: Arc<DeltaPublisher>,
        dialer: Arc<Dialer>,
    ) -> Self {
        Self { cluster, session_progress, tables, dialer, account: Arc::default() }
    }

    /// Obtains and renews certificates for as long as the future is polled.
    pub async fn run(self) {
        tokio::select! {
            () = self.run_order_loop() => {}
            () = self.poll_renewal_info() => {}
        }
    }

    async fn run_order_loop(&self) {
        let mut covered = CertificateCoverage::default();
        let mut busy = BTreeSet::new();
        let mut running = FuturesUnordered::new();
        let mut issuers = None;
        loop {
            self.adopt_imported().await;
            let state = self.cluster.state();
            let current = state.cluster().map(|it| (it.settings.acme.clone(), it.settings.http.internal_ca));
            if std::mem::replace(&mut issuers, current.clone()) != current {
                // Abandon orders at the previous CA. The remaining orders resume from their stored state.
                running.clear();
                busy.clear();
            }
            let (now, wall) = (clock::cluster_time_after(state.cluster_time()), clock::now());
            let due = certificates::due_work(&state, &covered.names(&state, wall), now, wall.since(now));
            for host in &due.hosts_to_delete {
                if let Err(error) = self.remove_expired(&state, host).await {
                    tracing::debug!(host, "cannot remove an expired certificate: {error:#}");
                }
            }
            for host in due.hosts_to_order {
                // Never order a domain and its wildcard at the same time: they share a TXT record name, and some
                // providers store only one value per name.
                let counterpart = host.strip_prefix("*.").map_or_else(|| format!("*.{host}"), str::to_owned);
                if busy.len() < CONCURRENT_ORDERS_MAX
                    && !busy.contains(&counterpart)
                    && busy.insert(host.clone())
                {
                    running.push(self.run_order(host));
                }
            }
            let now = clock::cluster_time_after(state.cluster_time());
            let delay = due.next.map_or(SLEEP_MAX, |next| next.since(now)).clamp(POLL_INTERVAL, SLEEP_MAX);
            let changed = async {
                sleep(POLL_INTERVAL).await;
                wait_for_change(&self.cluster, state).await;
            };
            tokio::select! {
                Some(host) = running.next() => {
                    busy.remove(&host);
                }
                () = changed => {}
                () = sleep(delay) => {}
            }
        }
    }

    /// Runs the ACME order for a host, and returns the hostname.
    async fn run_order(&self, host: String) -> String {
        let state = self.cluster.state();
        let Some(issuer) = certificates::issuer_for_host(&state, &host) else { return host };
        let ordered = match issuer {
            Issuer::Internal => self.issue(&host).await.map_err(|error| failure::order_error(&error, None)),
            Issuer::Acme(acme) => {
                let on_timeout = |_| {
                    Err(Some(OrderError {
                        message: "timed out waiting for the CA".into(),
                        ..OrderError::default()
                    }))
                };
                timeout(ORDER_TIMEOUT, order::obtain_certificate(self, acme, &host))
                    .await
                    .unwrap_or_else(on_timeout)
            }
        };
        match ordered {
            Ok(()) => tracing::info!(host, "obtained a certificate"),
            Err(None) => sleep(RETRY_INTERVAL).await,
            Err(Some(order_error)) => {
                tracing::warn!(host, "cannot obtain a certificate: {}", order_error.message);
                while certificates::issuer_for_host(&self.cluster.state(), &host) == Some(issuer)
                    && let Err(error) =
                        self.record(&host, |existing, now| existing.with_failure(&order_error, now)).await
                {
                    tracing::debug!(host, "cannot record the failure yet: {error:#}");
                    sleep(POLL_INTERVAL).await;
                }
            }
        }
        host
    }

    /// Issues a certificate from the cluster's own CA.
    async fn issue(&self, host: &str) -> Result<()> {
        let pem = InternalRootCa::get_or_create(&self.cluster).await?.issue(host)?;
        let valid = ca::validity(&pem)?;
        let renew_at = certificates::renewal_time(host, &valid, None);
        let issuer = Issuer::Internal.id(&self.cluster.state());
        self.store_certificate(host, pem, valid.end, renew_at, issuer).await
    }

    /// Adopts certificates that an administrator has imported, so that the cluster renews them.
    async fn adopt_imported(&self) {
        let state = self.cluster.state();
        let imported = state.file_objects().filter_map(|file_object| {
            let host = file_object
                .labels
                .get(ACME_LABEL)
                .filter(|host| certificates::accepts_import(&state, host))?;
            let valid = ca::validity(&payload_text(&state, file_object.current_version().1.payload)?).ok()?;
            Some((host.clone(), file_object.id, valid))
        });
        for (host, secret, valid) in imported.collect::<Vec<_>>() {
            let renew_at = certificates::renewal_time(&host, &valid, None);
            let expires_at = Timestamp(valid.end.saturating_mul(1000));
            let step = |existing: HostCertificate, now| existing.issue(secret, expires_at, renew_at, now);
            if let Err(error) = self.record(&host, step).await {
                tracing::debug!(host, "cannot adopt an imported certificate yet: {error:#}");
            }
        }
    }

    /// Removes a certificate that has expired, and whose host has no route.
    async fn remove_expired(&self, state: &State, host: &str) -> Result<()> {
        let Some(existing) = state.certificate(host) else { return Ok(()) };
        if let Some(secret) = existing.secret.filter(|secret| state.file_object(*secret).is_some()) {
            let remove =
                Request::RemoveFileObject { kind: FileObjectKind::Secret, file_object: secret.to_string() };
            self.cluster.admit(&remove).await?;
        }
        let forget =
            Change::SetCertificate { host: host.into(), version: existing.version, certificate: None };
        self.cluster.commit(vec![forget], clock::cluster_time_after(state.cluster_time())).await?;
        Ok(())
    }

    /// Applies `step` to a host's certificate record and commits the result. Returns the index of the Raft log entry.
    async fn record(
        &self,
        host: &str,
        step: impl FnOnce(HostCertificate, Timestamp) -> HostCertificate,
    ) -> Result<u64> {
        let state = self.cluster.state();
        let now = clock::cluster_time_after(state.cluster_time());
        let existing = state.certificate(host).map(|existing| HostCertificate::clone(existing));
        let next = step(existing.unwrap_or_else(|| HostCertificate::new(host)), now)
            .downgrade_to_level(state.feature_level());
        let written =
            self.cluster.commit(vec![next.into_change()], now).await.context("cannot record the order")?;
        written.ok_or(WriteError::Stale).context("the certificate order was modified concurrently")
    }

    /// Waits until all gateways have the challenge responses from a log entry.
    async fn await_gateways(&self, index: u64) {
        let is_responsive =
            |node| self.cluster.state().node(node).is_some_and(|node| node.status == NodeStatus::Ready);
        let ready = || {
            let state = self.cluster.state();
            let ready = state.nodes().filter(|node| node.status == NodeStatus::Ready);
            ready.map(|node| node.id).collect::<Vec<_>>()
        };
        self.tables.request_index(index);
        self.session_progress.wait_for_sessions(ready).await;
        self.session_progress.wait_until_settled(index, Instant::now(), is_responsive).await;
    }

    /// Stores a certificate with its key, which distributes it to all gateways.
    async fn store_certificate(
        &self,
        host: &str,
        pem: String,
        expires_secs: u64,
        renew_at: Timestamp,
        issuer: String,
    ) -> Result<()> {
        let state = self.cluster.state();
        let existing = state.certificate(host).and_then(|existing| state.file_object(existing.secret?));
        // Also look the secret up by label, because a previous leader may have failed after storing the certificate but
        // before recording it.
        let existing = existing.or_else(|| secret_with_label(&state, ACME_LABEL, host));
        let labels = [(CERTIFICATE_LABEL, ""), (ACME_LABEL, host)];
        let labels = labels.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned()));
        let labels = existing.iter().flat_map(|existing| existing.labels.clone()).chain(labels).collect();
        let stored =
            self.store_secret(existing, &certificates::secret_name(host), labels, pem.into_bytes()).await?;
        let expires_at = Timestamp(expires_secs.saturating_mul(1000));
        let prefers_tls =
            certificates::challenge_method(&state, host) == Some(certificates::ChallengeMethod::Tls);
        self.record(host, |existing, now| HostCertificate {
            issuer,
            prefers_tls,
            ..existing.issue(stored, expires_at, renew_at, now)
        })
        .await?;
        Ok(())
    }

    /// Stores bytes as a new version of a secret, or as a new secret whose name starts with `name`.
    async fn store_secret(
        &self,
        existing: Option<&Arc<FileObject>>,
        name: &str,
        labels: Labels,
        bytes: Vec<u8>,
    ) -> Result<rswarm_control::FileObjectId> {
        let kind = FileObjectKind::Secret;
        let payload = self.store_payload(bytes).await?;
        let request = match existing {
            Some(existing) => Request::UpdateFileObject {
                kind,
                file_object: existing.id.to_string(),
                version: None,
                labels: Some(labels),
                payload: Some(payload),
            },
            None => {
                let state = self.cluster.state();
                let names = (2..).map(|number| format!("{name}-{number}"));
                let mut names = std::iter::once(name.to_owned()).chain(names);
                let name =
                    names.find(|name| state.file_object_by_name(kind, name).is_none()).unwrap_or_default();
                Request::CreateFileObject(FileObjectSpec { kind, name, labels, template: false, payload })
            }
        };
        match self.cluster.admit(&request).await?.0 {
            RequestResult::FileObject(id) => Ok(id),
            _ => bail!("unexpected response while storing the secret"),
        }
    }

    /// Stores secret data in the Raft log, and returns the ID by which a later entry can reference it.
    async fn store_payload(&self, bytes: Vec<u8>) -> Result<PayloadId> {
        match self.cluster.admit(&Request::AddPayload(RedactedBytes(bytes.into()))).await?.0 {
            RequestResult::Payload(id) => Ok(id),
            _ => bail!("unexpected response while storing the payload"),
        }
    }

    /// Returns a secret's payload as text, or `None` if it is missing or not UTF-8.
    fn payload_text(&self, id: PayloadId) -> Option<String> {
        payload_text(&self.cluster.state(), id)
    }

    /// A host's current certificate, with its key.
    fn current_certificate(&self, host: &str) -> Option<String> {
        let state = self.cluster.state();
        let secret = state.file_object(state.certificate(host)?.secret?)?;
        payload_text(&state, secret.current_version().1.payload)
    }
}

/// The names for which the cluster obtains no certificates, because users have supplied their own.
pub fn covered_names(state: &State) -> BTreeSet<String> {
    CertificateCoverage::default().names(state, clock::now())
}

impl CertificateCoverage {
    /// Returns the hostnames that user-supplied certificates cover, parsing only certificates that are not cached yet.
    /// See [`covered_names`].
    fn names(&mut self, state: &State, now: Timestamp) -> BTreeSet<String> {
        let by_payload: BTreeMap<PayloadId, &Arc<FileObject>> = state
            .file_objects()
            .filter(|file_object| file_object.is_certificate())
            .map(|file_object| (file_object.current_version().1.payload, file_object))
            .collect();
        self.0.retain(|payload, _| by_payload.contains_key(payload));
        let mut covered = BTreeSet::new();
        for (payload, file_object) in by_payload {
            let read = || {
                let pem = payload_text(state, payload)?;
                Some((rswarm_gateway::certificate_names(&pem).ok()?, ca::validity(&pem).ok()?))
            };
            let (names, valid) = self.0.entry(payload).or_insert_with(|| read().unwrap_or_default());
            match file_object.labels.get(ACME_LABEL) {
                None if valid.end > now.0 / 1000 => covered.extend(names.iter().cloned()),
                // An imported certificate may cover several hosts, or a domain that the cluster cannot validate. Those
                // hosts get their own certificates once it is due for renewal.
                Some(host) if now < certificates::renewal_time(host, valid, None) => {
                    let is_internal = certificates::issuer_for_host(state, host) == Some(Issuer::Internal);
                    let is_renewed = is_internal || certificates::challenge_method(state, host).is_some();
                    covered.extend(names.iter().filter(|name| *name != host || !is_renewed).cloned());
                }
                _ => {}
            }
        }
        covered
    }
}

fn payload_text(state: &State, id: PayloadId) -> Option<String> {
    String::from_utf8(state.payload(id)?.bytes.0.to_vec()).ok()
}

/// The secret with this label.
fn secret_with_label<'a>(state: &'a State, label: &str, value: &str) -> Option<&'a Arc<FileObject>> {
    let mut secrets = state.file_objects().filter(|file_object| file_object.kind == FileObjectKind::Secret);
    secrets.find(|file_object| file_object.labels.get(label).is_some_and(|actual| actual == value))
}
