//! A gateway's shared state: the routing table, and everything else that requests share.

use crate::canary::CanaryCounts;
use crate::certificates::Certificates;
use crate::compress::CompressionPermits;
use crate::connection_limiter::{CONNECTIONS_MAX, ConnectionLimiter};
use crate::connector::Connector;
use crate::counts::RequestCounts;
use crate::limits::Limiters;
use crate::log::Log;
use crate::meter::DemandCounts;
use crate::passwords::PasswordVerifier;
use crate::table::Table;
use crate::tasks::ConnectionPool;
use crate::timeouts::ClientTimeouts;
use crate::view::RoutingView;
use crate::wake_queues::WakeQueues;
use arc_swap::ArcSwap;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use tokio::sync::{Notify, Semaphore};

/// A reverse proxy that serves HTTP for the services in its table.
pub struct Gateway {
    pub(crate) certificates: Arc<Certificates>,
    pub(crate) idle_connections: ConnectionPool,
    pub(crate) limiters: Limiters,
    pub(crate) log: Log,
    pub(crate) passwords: PasswordVerifier,
    pub(crate) timeouts: ClientTimeouts,
    pub(crate) connector: Connector,
    /// The permits for client connections.
    pub(crate) permits: Arc<Semaphore>,
    pub(crate) limiter: ConnectionLimiter,
    pub(crate) encoders: CompressionPermits,
    pub(crate) queues: WakeQueues,
    /// One permit for each byte of the webhook bodies in memory.
    pub(crate) webhook_bytes: Semaphore,
    pub(crate) table_changed: Notify,
    view: ArcSwap<RoutingView>,
    random: RandomState,
    random_counter: AtomicU64,
    retry_budget: AtomicI64,
}

/// The counts for autoscaling and canaries, by service ID.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadCounts {
    /// The request counts of autoscaled services, by service ID.
    pub demand: BTreeMap<u64, DemandCounts>,
    /// The attempt counts of services with a canary, by service ID.
    pub canaries: BTreeMap<u64, CanaryCounts>,
}

/// The maximum total size of buffered webhook bodies. Only bytes already received count, so stalled clients cannot
/// block others.
const WEBHOOK_BUFFER_BYTES_MAX: usize = 32 << 20;
/// The cost of a retry in the retry budget. Each request adds 1, so at most a fifth of all requests are retried.
const RETRY_COST: i64 = 5;
/// The maximum balance of the retry budget.
const RETRY_BUDGET_MAX: i64 = 100 * RETRY_COST;

impl Gateway {
    /// A gateway without routes, whose access log goes to this process's standard error.
    pub fn new(connector: Connector, timeouts: ClientTimeouts) -> Arc<Self> {
        Self::with_log(connector, timeouts, Box::new(std::io::stderr()))
    }

    /// Creates a gateway without routes that writes its access log to `log`.
    pub fn with_log(connector: Connector, timeouts: ClientTimeouts, log: Box<dyn Write + Send>) -> Arc<Self> {
        Arc::new(Self {
            certificates: Arc::default(),
            idle_connections: ConnectionPool::default(),
            limiters: Limiters::default(),
            log: Log::new(log),
            passwords: PasswordVerifier::default(),
            timeouts,
            connector,
            permits: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            limiter: ConnectionLimiter::default(),
            encoders: CompressionPermits::default(),
            queues: WakeQueues::default(),
            webhook_bytes: Semaphore::new(WEBHOOK_BUFFER_BYTES_MAX),
            table_changed: Notify::new(),
            view: ArcSwap::default(),
            random: RandomState::new(),
            random_counter: AtomicU64::new(0),
            retry_budget: AtomicI64::new(RETRY_BUDGET_MAX),
        })
    }

    /// Replaces the routing table. In-flight requests and tunnels stay with their tasks.
    pub fn apply(&self, table: &Table) {
        self.certificates.replace(&table.certificates);
        self.certificates.replace_user_supplied(&table.own_certificates);
        self.certificates.replace_challenges(&table.checks);
        self.certificates.set_default(table.default_certificate.as_ref());
        self.view.store(Arc::new(RoutingView::new(table, &self.view())));
        let counts =
            |task: &crate::table::Task| table.services.iter().any(|service| service.tasks.contains(task));
        let lost = self.connector.update_networks(table);
        self.idle_connections
            .sweep(|upstream| counts(&upstream.task) && !lost.contains(&upstream.task.network));
        self.table_changed.notify_waiters();
    }

    /// Refills the socket pool, with which the gateway reaches tasks while the daemon is down. Never returns.
    pub async fn refill_sockets(&self) {
        self.connector.refill_sockets().await;
    }

    /// The request counts since the gateway started, by service and version.
    pub fn counts(&self) -> Vec<RequestCounts> {
        self.view().counts.snapshot()
    }

    /// The current counts for autoscaling and canaries.
    pub fn load_counts(&self) -> LoadCounts {
        let mut counts = LoadCounts::default();
        for service in &self.view().services {
            counts.demand.extend(service.demand.as_ref().map(|it| (service.id, it.counts(&service.tasks))));
            counts.canaries.extend(service.canary.as_ref().map(|it| (service.id, it.counts())));
        }
        counts
    }

    /// Waits until all connections and tunnels have closed.
    pub async fn wait_until_closed(&self) {
        // The semaphore is never closed.
        let _ = self.permits.acquire_many(CONNECTIONS_MAX as u32).await;
    }

    pub(crate) fn view(&self) -> Arc<RoutingView> {
        self.view.load_full()
    }

    /// A pseudorandom number, such as for selecting a task.
    pub(crate) fn random_number(&self) -> u64 {
        self.random.hash_one(self.random_counter.fetch_add(1, Ordering::Relaxed))
    }

    /// Credits the retry budget for one request.
    pub(crate) fn credit_retry_budget(&self) {
        if self.retry_budget.load(Ordering::Relaxed) < RETRY_BUDGET_MAX {
            self.retry_budget.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Withdraws one retry from the budget, if possible. Unlimited retries would add load to overloaded tasks.
    pub(crate) fn try_withdraw_retry(&self) -> bool {
        let balance = self.retry_budget.fetch_sub(RETRY_COST, Ordering::Relaxed);
        if balance < RETRY_COST {
            self.retry_budget.fetch_add(RETRY_COST, Ordering::Relaxed);
        }
        balance >= RETRY_COST
    }
}
