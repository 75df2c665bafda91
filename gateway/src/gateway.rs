//! The state of a gateway: the view of its table, and everything that requests share.

use crate::certificates::Certificates;
use crate::compress::Encoders;
use crate::counts::Count;
use crate::guests::{CONNECTIONS, Guests};
use crate::limits::Limiters;
use crate::log::Log;
use crate::passwords::Passwords;
use crate::silence::Patience;
use crate::table::Table;
use crate::tasks::Idle;
use crate::view::View;
use crate::ways::Ways;
use arc_swap::ArcSwap;
use std::hash::{BuildHasher as _, RandomState};
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use tokio::sync::Semaphore;

/// A gateway: answers HTTP for the services of its table.
pub struct Gateway {
    pub(crate) certificates: Arc<Certificates>,
    pub(crate) idle: Arc<Idle>,
    pub(crate) limiters: Limiters,
    pub(crate) log: Log,
    pub(crate) passwords: Passwords,
    pub(crate) patience: Patience,
    pub(crate) ways: Ways,
    /// The places for connections of clients.
    pub(crate) places: Arc<Semaphore>,
    pub(crate) guests: Guests,
    pub(crate) encoders: Encoders,
    view: ArcSwap<View>,
    random: RandomState,
    turn: AtomicU64,
    repeats: AtomicI64,
}

/// A repeated request costs as much as this many requests bring, so that at most a fifth are repeated.
const REPEAT_COST: i64 = 5;
/// The most that repeats can cost at once.
const REPEATS_MAX: i64 = 100 * REPEAT_COST;

impl Gateway {
    /// A gateway without routes, whose access log goes to this process's standard error.
    pub fn new(ways: Ways, patience: Patience) -> Arc<Self> {
        Self::with_log(ways, patience, Box::new(std::io::stderr()))
    }

    /// A gateway without routes, with another output for its access log.
    pub fn with_log(ways: Ways, patience: Patience, log: Box<dyn Write + Send>) -> Arc<Self> {
        Arc::new(Self {
            certificates: Arc::default(),
            idle: Arc::default(),
            limiters: Limiters::default(),
            log: Log::new(log),
            passwords: Passwords::default(),
            patience,
            ways,
            places: Arc::new(Semaphore::new(CONNECTIONS)),
            guests: Guests::default(),
            encoders: Encoders::default(),
            view: ArcSwap::default(),
            random: RandomState::new(),
            turn: AtomicU64::new(0),
            repeats: AtomicI64::new(REPEATS_MAX),
        })
    }

    /// Replaces the table. Requests that are being answered, and tunnels, go on with their tasks.
    pub fn apply(&self, table: &Table) {
        self.certificates.replace(&table.certificates);
        self.certificates.replace_own(&table.own_certificates);
        self.certificates.replace_checks(&table.checks);
        self.certificates.set_default(table.default_certificate.as_ref());
        self.view.store(Arc::new(View::new(table, &self.view())));
        let counts =
            |task: &crate::table::Task| table.services.iter().any(|service| service.tasks.contains(task));
        let lost = self.ways.follow(table);
        self.idle.sweep(|goal| counts(&goal.task) && !lost.contains(&goal.task.network));
    }

    /// Gets sockets from the daemon, with which this gateway reaches tasks while no daemon runs. Never ends.
    pub async fn supply(&self) {
        self.ways.supply().await;
    }

    /// The requests since the gateway started, by service and version.
    pub fn counts(&self) -> Vec<Count> {
        self.view().counts.all()
    }

    /// Returns when no connection is left, nor any tunnel.
    pub async fn finished(&self) {
        // The places are never closed.
        let _ = self.places.acquire_many(CONNECTIONS as u32).await;
    }

    pub(crate) fn view(&self) -> Arc<View> {
        self.view.load_full()
    }

    /// A number by which a task is chosen.
    pub(crate) fn number(&self) -> u64 {
        self.random.hash_one(self.turn.fetch_add(1, Ordering::Relaxed))
    }

    /// Counts a request that pays for repeats.
    pub(crate) fn count(&self) {
        if self.repeats.load(Ordering::Relaxed) < REPEATS_MAX {
            self.repeats.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Whether a request may be repeated. If all were, tasks that have too much to do would get even more.
    pub(crate) fn may_repeat(&self) -> bool {
        let left = self.repeats.fetch_sub(REPEAT_COST, Ordering::Relaxed);
        if left < REPEAT_COST {
            self.repeats.fetch_add(REPEAT_COST, Ordering::Relaxed);
        }
        left >= REPEAT_COST
    }
}
