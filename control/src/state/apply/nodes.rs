//! Changes to nodes.

use super::Transaction;
use crate::ids::{NodeId, RaftId};
use crate::model::VOLUMES_MAX;
use crate::model::{Description, Node, NodeCondition, NodeStatus, Observed, Role, Subnet};
use crate::state::{EventKind, Object, StaleProposal, stale_error};
use std::sync::Arc;

impl Transaction {
    pub(super) fn create_node(&mut self, node: &Node) -> Result<(), StaleProposal> {
        let meta = self.allocate_object_number(node.meta.number)?;
        if node.id != NodeId::mint(self.state.id_seed(), meta.number) {
            return stale_error("the node's id does not match its object number");
        }
        if node.role == Role::Manager
            && crate::level::reported_by_node(&node.description) < self.state.feature_level()
        {
            return stale_error(format!(
                "a manager must support feature level {}",
                self.state.feature_level()
            ));
        }
        let raft = self.raft_id_for(node.role, None);
        let node = Node { meta, raft, status_since: self.proposed_at, ..node.clone() };
        self.record_event(Object::Node(node.id), EventKind::Created);
        self.state.nodes.insert(node.id, Arc::new(node));
        Ok(())
    }

    pub(super) fn update_node(
        &mut self,
        id: NodeId,
        version: u64,
        role: Role,
        alter: impl FnOnce(&mut Node),
    ) -> Result<(), StaleProposal> {
        let node = self.node_at_version(id, version)?;
        if node.raft.is_some() && role == Role::Worker && self.state.manager_count() == 1 {
            return stale_error("it is the last manager");
        }
        if role == Role::Manager
            && node.role == Role::Worker
            && crate::level::reported_by_node(&node.description) < self.state.feature_level()
        {
            return stale_error(format!(
                "a manager must support feature level {}",
                self.state.feature_level()
            ));
        }
        let raft = if role == node.role { node.raft } else { self.raft_id_for(role, node.raft) };
        self.change_node(id, |node| {
            node.role = role;
            node.raft = raft;
            alter(node);
        })
    }

    pub(super) fn open_session(
        &mut self,
        id: NodeId,
        epoch: u64,
        hostname: &str,
        addr: &str,
        description: &Description,
    ) -> Result<(), StaleProposal> {
        if self.require_node(id)?.session >= epoch {
            return stale_error(format!("node {id} has opened a newer session"));
        }
        let at = self.proposed_at;
        self.change_node(id, |node| {
            node.session = epoch;
            node.hostname = hostname.into();
            node.addr = addr.into();
            node.description = description.clone();
            node.message.clear();
            if node.status != NodeStatus::Ready {
                node.status = NodeStatus::Ready;
                node.status_since = at;
            }
        })
    }

    pub(super) fn set_node_status(
        &mut self,
        id: NodeId,
        expected: NodeStatus,
        status: NodeStatus,
        message: &str,
    ) -> Result<(), StaleProposal> {
        if self.require_node(id)?.status != expected {
            return stale_error(format!("the status of node {id} has changed"));
        }
        let at = self.proposed_at;
        self.change_node(id, |node| {
            node.status = status;
            node.status_since = at;
            node.message = message.into();
        })
    }

    pub(super) fn remove_node(&mut self, id: NodeId, version: u64) -> Result<(), StaleProposal> {
        let node = self.node_at_version(id, version)?;
        if node.raft.is_some() && self.state.manager_count() == 1 {
            return stale_error("it is the last manager");
        }
        let live: Vec<_> = self.state.tasks_on(id).filter(|task| task.is_live()).map(|t| t.id).collect();
        for task in live {
            self.end_task(task, Observed::Orphaned, "its node was removed")?;
        }
        self.state.nodes.remove(&id);
        self.state.removed_nodes.insert(id, self.proposed_at);
        self.state.change_copies(id, |state| {
            state.volumes.remove(&id);
            state.volume_reports.remove(&id);
        });
        self.state.disk_counters.remove(&id);
        self.state.remove_gateways(|node, _| node == id);
        self.record_event(Object::Node(id), EventKind::Removed);
        Ok(())
    }

    /// Records a node's volumes. Does not raise the node's version, so that volume reports never invalidate an
    /// administrator's change.
    pub(super) fn record_volumes(&mut self, id: NodeId, gained: &[String], lost: &[String]) {
        if self.state.node(id).is_none() {
            return;
        }
        let mut names = self.state.volumes_on(id).cloned().unwrap_or_default();
        names.retain(|name| !lost.contains(name));
        for name in gained.iter().filter(|name| !lost.contains(name)) {
            if names.len() < VOLUMES_MAX {
                names.insert(name.clone());
            }
        }
        self.state.change_copies(id, |state| {
            if names.is_empty() {
                state.volumes.remove(&id);
            } else {
                state.volumes.insert(id, Arc::new(names));
            }
        });
    }

    /// Records a node's routes and conditions. Like [`Self::record_volumes`], it does not raise the node's version.
    pub(super) fn record_host_report(&mut self, id: NodeId, routes: &[Subnet], conditions: &[NodeCondition]) {
        let Some(node) = self.state.nodes.get_mut(&id) else { return };
        let node = Arc::make_mut(node);
        node.description.routes = routes.to_vec();
        node.conditions = conditions.to_vec();
        self.record_event(Object::Node(id), EventKind::Updated);
    }

    pub(super) fn force_new_cluster(
        &mut self,
        epoch: u64,
        id: NodeId,
        addr: &str,
    ) -> Result<(), StaleProposal> {
        let Some(cluster) = self.state.cluster.clone() else { return stale_error("there is no cluster") };
        if cluster.epoch >= epoch {
            return stale_error(format!("the cluster is already at epoch {}", cluster.epoch));
        }
        if self.require_node(id)?.raft.is_none() {
            return stale_error(format!("node {id} is not a Raft member"));
        }
        self.update_cluster(cluster.meta.version, |cluster| cluster.epoch = epoch)?;
        self.change_node(id, |node| node.addr = addr.into())?;
        self.forget_volume_moves();
        let other_nodes: Vec<NodeId> = self
            .state
            .nodes()
            .filter(|node| node.raft.is_some() && node.id != id)
            .map(|node| node.id)
            .collect();
        other_nodes.into_iter().try_for_each(|other| self.change_node(other, |node| node.raft = None))
    }

    pub(super) fn reassign_raft_id(&mut self, id: NodeId, lost: Option<RaftId>) -> Result<(), StaleProposal> {
        let node = self.require_node(id)?;
        if node.role != Role::Manager || node.raft != lost {
            return stale_error(format!("the Raft member ID of node {id} has changed"));
        }
        let raft = self.raft_id_for(Role::Manager, None);
        self.change_node(id, |node| node.raft = raft)
    }

    /// The Raft member ID for a node with this role, allocating one for a new manager.
    fn raft_id_for(&mut self, role: Role, current: Option<RaftId>) -> Option<RaftId> {
        match (role, current) {
            (Role::Worker, _) => None,
            (Role::Manager, Some(raft_id)) => Some(raft_id),
            (Role::Manager, None) => {
                self.state.next_raft += 1;
                Some(RaftId(self.state.next_raft))
            }
        }
    }

    fn require_node(&self, id: NodeId) -> Result<Arc<Node>, StaleProposal> {
        self.state.nodes.get(&id).cloned().ok_or_else(|| StaleProposal(format!("node {id} is gone")))
    }

    fn node_at_version(&self, id: NodeId, version: u64) -> Result<Arc<Node>, StaleProposal> {
        let node = self.require_node(id)?;
        if node.meta.version == version { Ok(node) } else { stale_error(format!("node {id} has changed")) }
    }

    fn change_node(&mut self, id: NodeId, change: impl FnOnce(&mut Node)) -> Result<(), StaleProposal> {
        let index = self.index;
        let at = self.proposed_at;
        let Some(node) = self.state.nodes.get_mut(&id) else {
            return stale_error(format!("node {id} is gone"));
        };
        let node = Arc::make_mut(node);
        change(node);
        node.meta.version = index;
        node.meta.updated_at = at;
        self.record_event(Object::Node(id), EventKind::Updated);
        Ok(())
    }
}
