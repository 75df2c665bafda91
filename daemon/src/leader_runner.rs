//! Runs the leader's work outside its control loop. A [`Controller`] says what is due, and the runner does that for as
//! long as this node leads.

use crate::member::Member;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use rswarm_base::timer::sleep_coalesced;
use rswarm_base::{clock, supervisor};
use rswarm_control::{State, Timestamp};
use rswarm_manager::{Leadership, Manager};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The time between checks whether this node has become a manager.
const ROLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// One period in which this node leads.
pub(crate) struct Term {
    pub member: Arc<Member>,
    pub manager: Arc<Manager>,
    pub leadership: Arc<Leadership>,
}

/// The work that is due.
pub(crate) struct Due<W> {
    /// The items by name. They run concurrently, except that one does not start again before it has ended.
    pub work: BTreeMap<String, W>,
    /// When more may be due without a change of the state.
    pub wake_at: Option<Timestamp>,
}

pub(crate) trait Controller: Send + Sync + 'static {
    type Work: Send;

    /// The shortest time between two calls of [`Self::due`] for changes of the state.
    const SCAN_INTERVAL: Duration = Duration::ZERO;

    fn due(state: &State, now: Timestamp) -> Due<Self::Work>;

    /// Does one item. It is canceled when the term ends.
    fn execute(&self, term: &Term, name: &str, work: Self::Work) -> impl Future<Output = ()> + Send;
}

/// Runs a new controller in each term, until the member stops.
pub(crate) fn spawn<C: Controller>(member: &Arc<Member>, name: &'static str, new: fn(&Term) -> C) {
    let stop = member.stop_token().clone();
    let owned = member.clone();
    let supervised = supervisor::supervise(name, stop.clone(), move || run(owned.clone(), new));
    member.tracker().spawn(stop.run_until_cancelled_owned(supervised));
}

async fn run<C: Controller>(member: Arc<Member>, new: fn(&Term) -> C) {
    loop {
        if let Some(mut terms) = member.manager().map(|manager| manager.watch_leadership()) {
            terms.mark_changed();
            while terms.changed().await.is_ok() {
                let leadership = terms.borrow_and_update().clone();
                if let Some((leadership, manager)) = leadership.zip(member.manager()) {
                    let term = Term { member: member.clone(), manager, leadership };
                    term.leadership.stop.run_until_cancelled(run_term(&term, &new(&term))).await;
                }
            }
        }
        sleep_coalesced(ROLE_CHECK_INTERVAL).await;
    }
}

async fn run_term<C: Controller>(term: &Term, controller: &C) {
    let cluster = term.manager.cluster();
    let mut applied = cluster.view().watch();
    let mut names = BTreeSet::new();
    let mut running = FuturesUnordered::new();
    loop {
        let now = clock::cluster_time_after(cluster.state().cluster_time());
        let Due { work, wake_at } = C::due(&cluster.state(), now);
        for (name, item) in work {
            if names.insert(name.clone()) {
                running.push(async move {
                    Box::pin(controller.execute(term, &name, item)).await;
                    name
                });
            }
        }

        let changed = async {
            if !C::SCAN_INTERVAL.is_zero() {
                tokio::time::sleep(C::SCAN_INTERVAL).await;
            }
            applied.changed().await
        };
        tokio::select! {
            Some(name) = running.next() => { names.remove(&name); }
            changed = changed => if changed.is_err() { return },
            () = tokio::time::sleep(wake_at.unwrap_or(now).since(now)), if wake_at.is_some() => {}
        }
    }
}
