//! Connection draining for tasks that are leaving a service or have just left. A task's last packets can still be in
//! flight when its exit is reported, so its connections and reply routes are kept briefly. The task gets no new
//! connections. Shortly afterward it stops getting retransmitted first packets, such as SYNs, too.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    time::{Duration, Instant},
};

use crate::table::{NetworkId, NodeId};

pub use super::released_addresses::LINGER_PERIOD;
/// How long to wait for a connection's first packet to reach a leaving task and for the reply to return, unless a
/// barrier confirms their arrival earlier. Shorter than the retransmission timeout.
pub const IN_FLIGHT_TIMEOUT: Duration = Duration::from_millis(900);
/// Tasks that expire within this time of each other are removed together, because scanning all connections is slow.
const BATCH_WINDOW: Duration = Duration::from_millis(500);

/// A virtual IP in its network.
pub type VipAddress = (NetworkId, Ipv4Addr);
/// A task, together with a virtual IP that it backs.
pub type DrainingTask = (VipAddress, Ipv4Addr);
/// The tasks that have connections through a virtual IP, and their nodes where known.
pub type Tasks = BTreeMap<Ipv4Addr, Option<NodeId>>;

/// The tasks of each virtual IP, and those that have just left it.
#[derive(Debug, Default)]
pub struct DrainingTasks {
    tasks: BTreeMap<VipAddress, Tasks>,
    /// The tasks that are draining or have left, each with the deadline for the packets in flight to it.
    leaving: BTreeMap<DrainingTask, Instant>,
    /// Tasks in `leaving` whose in-flight packets the caller has not yet started to flush with a barrier.
    newly_draining: Vec<(DrainingTask, Option<NodeId>)>,
    removed: BTreeMap<DrainingTask, (Option<NodeId>, Instant)>,
    updated_at: Option<Instant>,
}

impl DrainingTasks {
    /// Updates the tasks that have connections now, and which of them are draining. Tasks on `suspects` are removed
    /// as soon as they leave, because nothing arrives from those nodes.
    pub fn update(
        &mut self,
        tasks: BTreeMap<VipAddress, Tasks>,
        draining: impl IntoIterator<Item = DrainingTask>,
        suspects: &BTreeSet<NodeId>,
        now: Instant,
    ) {
        self.updated_at = Some(now);
        let batch_deadline =
            self.removed.values().map(|(_, until)| *until).find(|until| *until >= now + LINGER_PERIOD);
        let until = batch_deadline.unwrap_or(now + LINGER_PERIOD + BATCH_WINDOW);
        for (address, before) in &self.tasks {
            let after = tasks.get(address);
            let left = before.iter().filter(|(task, _)| !after.is_some_and(|after| after.contains_key(task)));
            for (task, node) in left {
                self.removed.entry((*address, *task)).or_insert_with(|| (node.clone(), until));
            }
        }
        self.removed.retain(|(address, task), (node, until)| {
            let backends = tasks.get(address);
            let back = backends.is_none_or(|tasks| tasks.contains_key(task));
            let is_suspect = node.as_ref().is_some_and(|node| suspects.contains(node));
            *until > now && !back && !is_suspect
        });
        let mut before = std::mem::take(&mut self.leaving);
        let drains = draining.into_iter().map(|key @ (address, task)| {
            let node = tasks.get(&address).and_then(|tasks| tasks.get(&task));
            (key, node.cloned().flatten())
        });
        let left = self.removed.iter().map(|(key, (node, _))| (*key, node.clone()));
        for (key, node) in drains.chain(left) {
            let flush_deadline = before.remove(&key).unwrap_or_else(|| {
                self.newly_draining.push((key, node));
                now + IN_FLIGHT_TIMEOUT
            });
            self.leaving.insert(key, flush_deadline);
        }
        self.tasks = tasks;
    }

    /// Takes the tasks that started leaving since the last call, with their nodes if known. The caller must call
    /// [`DrainingTasks::record_flushed`] once the packets in flight to a task have arrived.
    pub fn take_newly_draining(&mut self) -> Vec<(DrainingTask, Option<NodeId>)> {
        std::mem::take(&mut self.newly_draining)
    }

    /// Records that all packets sent to this task before it started leaving have arrived.
    pub fn record_flushed(&mut self, key: &DrainingTask, now: Instant) {
        if let Some(flush_deadline) = self.leaving.get_mut(key) {
            *flush_deadline = now.min(*flush_deadline);
        }
    }

    /// The tasks that have just left this virtual IP.
    pub fn removed_backends(&self, network: NetworkId, vip: Ipv4Addr) -> impl Iterator<Item = Ipv4Addr> {
        let backend_of_vip = move |((address, task), _): (&(VipAddress, Ipv4Addr), _)| {
            (*address == (network, vip)).then_some(*task)
        };
        self.removed.iter().filter_map(backend_of_vip)
    }

    /// The leaving or removed tasks of this virtual IP that have no packets in flight. Their unanswered connection
    /// attempts are redirected to another task. Redirecting earlier would drop the reset from a killed task, and the
    /// client would wait a second before retrying.
    pub fn closed_backends(&self, network: NetworkId, vip: Ipv4Addr) -> impl Iterator<Item = Ipv4Addr> {
        let closed = move |((address, task), arrived): (&(VipAddress, Ipv4Addr), &Instant)| {
            let is_due = self.updated_at.is_some_and(|updated_at| *arrived <= updated_at);
            (*address == (network, vip) && is_due).then_some(*task)
        };
        self.leaving.iter().filter_map(closed)
    }

    /// The next deadline of any task.
    pub fn next_deadline(&self) -> Option<Instant> {
        let flush_deadline = self
            .leaving
            .values()
            .filter(|arrived| self.updated_at.is_some_and(|updated_at| **arrived > updated_at));
        self.removed.values().map(|(_, until)| until).chain(flush_deadline).min().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VIP: Ipv4Addr = Ipv4Addr::new(10, 50, 0, 100);

    fn net() -> NetworkId {
        NetworkId::new(7).unwrap()
    }

    /// Builds tasks from the last octets of their addresses. Each runs on the node with the same number.
    fn tasks(numbers: &[u8]) -> BTreeMap<VipAddress, Tasks> {
        let task = |number: &u8| (task(*number), Some(NodeId::new(number.to_string())));
        BTreeMap::from([((net(), VIP), numbers.iter().map(task).collect())])
    }

    fn task(number: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 50, 0, number)
    }

    fn left(draining_tasks: &DrainingTasks) -> Vec<Ipv4Addr> {
        draining_tasks.removed_backends(net(), VIP).collect()
    }

    #[test]
    fn a_task_that_left_keeps_its_connections_for_a_moment() {
        let mut draining_tasks = DrainingTasks::default();
        let now = Instant::now();
        draining_tasks.update(tasks(&[2, 3]), [], &BTreeSet::new(), now);
        assert!(left(&draining_tasks).is_empty());
        draining_tasks.update(tasks(&[3]), [], &BTreeSet::new(), now);
        assert_eq!(left(&draining_tasks), [task(2)]);
        let end = now + LINGER_PERIOD + BATCH_WINDOW;
        assert_eq!(draining_tasks.next_deadline(), Some(now + IN_FLIGHT_TIMEOUT));
        for (key, _) in draining_tasks.take_newly_draining() {
            draining_tasks.record_flushed(&key, now);
        }
        assert_eq!(draining_tasks.next_deadline(), Some(end));
        draining_tasks.update(tasks(&[]), [], &BTreeSet::new(), now + BATCH_WINDOW);
        assert_eq!(left(&draining_tasks), [task(2), task(3)], "and no longer if it is looked at again");
        draining_tasks.update(tasks(&[]), [], &BTreeSet::new(), end);
        assert!(
            left(&draining_tasks).is_empty(),
            "the two that have left shortly after each other are forgotten together"
        );
        assert_eq!(draining_tasks.next_deadline(), None);
    }

    #[test]
    fn a_task_that_left_is_forgotten_if_it_returns_or_its_node_is_unresponsive_or_its_address_gone() {
        let mut draining_tasks = DrainingTasks::default();
        let now = Instant::now();
        let suspects = BTreeSet::from([NodeId::new("2")]);
        draining_tasks.update(tasks(&[2, 3]), [], &BTreeSet::new(), now);
        draining_tasks.update(tasks(&[]), [], &suspects, now);
        assert_eq!(left(&draining_tasks), [task(3)]);
        draining_tasks.update(tasks(&[3]), [], &suspects, now);
        assert!(left(&draining_tasks).is_empty());
        draining_tasks.update(BTreeMap::new(), [], &suspects, now);
        assert!(left(&draining_tasks).is_empty(), "the address itself is gone");
    }

    #[test]
    fn unanswered_connections_move_once_the_packets_in_flight_have_arrived() {
        let mut draining_tasks = DrainingTasks::default();
        let now = Instant::now();
        let closed =
            |draining_tasks: &DrainingTasks| draining_tasks.closed_backends(net(), VIP).collect::<Vec<_>>();
        let leaving = || [((net(), VIP), task(2))];
        draining_tasks.update(tasks(&[2, 3]), leaving(), &BTreeSet::new(), now);
        assert!(closed(&draining_tasks).is_empty());
        assert_eq!(draining_tasks.take_newly_draining(), [(leaving()[0], Some(NodeId::new("2")))]);
        assert_eq!(draining_tasks.next_deadline(), Some(now + IN_FLIGHT_TIMEOUT));
        let soon = now + IN_FLIGHT_TIMEOUT / 10;
        draining_tasks.update(tasks(&[2, 3]), leaving(), &BTreeSet::new(), soon);
        assert!(closed(&draining_tasks).is_empty());
        assert_eq!(draining_tasks.take_newly_draining(), [], "asked once");
        draining_tasks.record_flushed(&leaving()[0], soon);
        assert_eq!(closed(&draining_tasks), [task(2)]);
        draining_tasks.update(tasks(&[2, 3]), leaving(), &BTreeSet::new(), soon);
        assert_eq!((closed(&draining_tasks), draining_tasks.next_deadline()), (vec![task(2)], None));
    }

    #[test]
    fn unanswered_connections_move_after_a_delay_without_a_barrier() {
        let mut draining_tasks = DrainingTasks::default();
        let now = Instant::now();
        let closed =
            |draining_tasks: &DrainingTasks| draining_tasks.closed_backends(net(), VIP).collect::<Vec<_>>();
        let leaving = || [((net(), VIP), task(2))];
        draining_tasks.update(tasks(&[2, 3]), leaving(), &BTreeSet::new(), now);
        draining_tasks.update(tasks(&[2, 3]), leaving(), &BTreeSet::new(), now + IN_FLIGHT_TIMEOUT);
        assert_eq!(closed(&draining_tasks), [task(2)]);
        assert_eq!(draining_tasks.next_deadline(), None);
        draining_tasks.update(tasks(&[3]), [], &BTreeSet::new(), now + IN_FLIGHT_TIMEOUT);
        assert_eq!(closed(&draining_tasks), [task(2)], "it stays so when it has ended");
    }

    #[test]
    fn the_refusal_by_a_killed_task_reaches_its_client() {
        let mut draining_tasks = DrainingTasks::default();
        let now = Instant::now();
        let closed =
            |draining_tasks: &DrainingTasks| draining_tasks.closed_backends(net(), VIP).collect::<Vec<_>>();
        let key = ((net(), VIP), task(2));
        draining_tasks.update(tasks(&[2, 3]), [], &BTreeSet::new(), now);
        draining_tasks.update(tasks(&[3]), [], &BTreeSet::new(), now);
        assert_eq!((left(&draining_tasks), closed(&draining_tasks)), (vec![task(2)], vec![]));
        assert_eq!(draining_tasks.take_newly_draining(), [(key, Some(NodeId::new("2")))]);
        draining_tasks.record_flushed(&key, now);
        assert_eq!(closed(&draining_tasks), [task(2)]);
    }
}
