//! Puts objects into their tables, and keeps the indexes that are derived from them.

use super::{Owner, State};
use crate::model::{FileObject, Network, Observed, Service, Task};
use std::sync::Arc;

impl State {
    pub(super) fn put_network(&mut self, network: Arc<Network>) {
        self.network_names.insert(network.name.clone(), network.id);
        self.networks.insert(network.id, network);
    }

    pub(super) fn put_file_object(&mut self, file_object: Arc<FileObject>) {
        self.file_object_names.insert((file_object.kind, file_object.name.clone()), file_object.id);
        self.store_file_object(file_object);
    }

    /// Replaces a secret, config or credential whose name is indexed.
    pub(super) fn store_file_object(&mut self, file_object: Arc<FileObject>) {
        if file_object.is_certificate() {
            self.certificate_secrets.insert(file_object.id);
        } else {
            self.certificate_secrets.remove(&file_object.id);
        }
        self.file_objects.insert(file_object.id, file_object);
    }

    pub(super) fn put_service(&mut self, service: Arc<Service>) {
        self.index_service(&service);
        self.store_service(service);
    }

    pub(super) fn restore_task(&mut self, task: Arc<Task>) {
        self.index_task(&task);
        self.put_task(task);
    }

    pub(super) fn index_service(&mut self, service: &Service) {
        self.service_names.insert(service.spec.name.clone(), service.id);
        for reference in service.spec.http_references() {
            *self.http_references.entry(reference).or_default() += 1;
        }
        for (network, vip) in service.endpoint.all_vips() {
            self.take_address(*network, *vip, Owner::Service(service.id));
        }
    }

    pub(super) fn unindex_service(&mut self, service: &Service) {
        self.service_names.remove(&service.spec.name);
        for reference in service.spec.http_references() {
            if let Some(remaining @ 1..) = self.http_references.remove(&reference).map(|count| count - 1) {
                self.http_references.insert(reference, remaining);
            }
        }
        for (network, vip) in service.endpoint.all_vips() {
            self.addresses.remove(&(*network, *vip));
        }
    }

    /// Stores a new or changed task in all maps that contain whole tasks.
    pub(super) fn put_task(&mut self, task: Arc<Task>) {
        if let Some(old) = self.tasks.insert(task.id, task.clone()) {
            self.unqueue_task(&old);
        }
        if task.is_live() && task.node.is_none() {
            if task.observed == Observed::Pending && task.is_wanted() {
                self.pending_tasks.insert((task.service, task.id), task.clone());
            } else {
                self.new_or_canceled_tasks.insert(task.id, task.clone());
            }
        }
        self.tasks_by_service.entry(task.service).or_default().insert(task.id, task);
    }

    fn unqueue_task(&mut self, task: &Task) {
        if task.node.is_none() && self.pending_tasks.remove(&(task.service, task.id)).is_none() {
            self.new_or_canceled_tasks.remove(&task.id);
        }
    }

    pub(super) fn index_task(&mut self, task: &Task) {
        self.tasks_by_slot.insert((task.service, task.slot, task.id));
        if let Some(node) = task.node {
            self.tasks_by_node.entry(node).or_default().insert(task.id);
        }
        if task.is_live() {
            for (network, address) in &task.addresses {
                self.take_address(*network, *address, Owner::Task(task.id));
            }
        }
    }

    /// Releases the addresses of a task that has stopped.
    pub(super) fn release_addresses(&mut self, task: &Task) {
        for (network, address) in &task.addresses {
            if self.address_owner(*network, *address) == Some(Owner::Task(task.id)) {
                self.addresses.remove(&(*network, *address));
            }
        }
    }

    pub(super) fn unindex_task(&mut self, task: &Task) {
        self.release_addresses(task);
        self.tasks.remove(&task.id);
        self.tasks_by_slot.remove(&(task.service, task.slot, task.id));
        self.unqueue_task(task);
        if let Some(tasks) = self.tasks_by_service.get_mut(&task.service) {
            tasks.remove(&task.id);
            if tasks.is_empty() {
                self.tasks_by_service.remove(&task.service);
            }
        }
        if let Some(node) = task.node
            && let Some(tasks) = self.tasks_by_node.get_mut(&node)
        {
            tasks.remove(&task.id);
            if tasks.is_empty() {
                self.tasks_by_node.remove(&node);
            }
        }
    }
}
