//! Changes to secrets, configs, credentials and their payloads.

use super::Transaction;
use crate::ids::{FileObjectId, PayloadId};
use crate::model::{FileObject, FileObjectVersion, Labels, Payload};
use crate::state::{EventKind, Object, StaleProposal, stale_error};
use std::collections::BTreeMap;
use std::sync::Arc;

impl Transaction {
    pub(super) fn add_payload(&mut self, payload: &Payload) -> Result<(), StaleProposal> {
        let meta = self.allocate_object_number(payload.number)?;
        if payload.id != PayloadId::mint(self.state.id_seed(), meta.number) {
            return stale_error("the payload's id does not match its object number");
        }
        let payload = Payload { added_at: self.proposed_at, ..payload.clone() };
        self.state.payloads.insert(payload.id, Arc::new(payload));
        Ok(())
    }

    pub(super) fn create_file_object(&mut self, file_object: &FileObject) -> Result<(), StaleProposal> {
        let meta = self.allocate_object_number(file_object.meta.number)?;
        if file_object.id != FileObjectId::mint(self.state.id_seed(), meta.number) {
            return stale_error(
                "the id of the secret, config or credential does not match its object number",
            );
        }
        if self.state.file_object_by_name(file_object.kind, &file_object.name).is_some() {
            return stale_error(format!(
                "the {} {} was created concurrently",
                file_object.kind, file_object.name
            ));
        }
        let first = self.file_object_version(file_object.current_version().1.payload)?;
        let versions = BTreeMap::from([(1, first)]);
        let declaration = None;
        let file_object = FileObject { meta, versions, declaration, ..file_object.clone() };
        self.record_event(Object::FileObject(file_object.id), EventKind::Created);
        self.state.put_file_object(Arc::new(file_object));
        Ok(())
    }

    pub(super) fn update_file_object(
        &mut self,
        id: FileObjectId,
        version: u64,
        labels: &Labels,
        payload: Option<PayloadId>,
        rotated: bool,
    ) -> Result<(), StaleProposal> {
        let mut file_object = self.file_object_at_version(id, version)?;
        file_object.labels.clone_from(labels);
        if let Some(payload) = payload {
            let next = file_object.next_version();
            file_object
                .versions
                .insert(next, FileObjectVersion { rotated, ..self.file_object_version(payload)? });
        }
        self.put_file_object(file_object);
        Ok(())
    }

    pub(super) fn remove_file_object(&mut self, id: FileObjectId, version: u64) -> Result<(), StaleProposal> {
        let file_object = self.file_object_at_version(id, version)?;
        if let Some((kind, user)) = self.state.lasting_file_object_user(id) {
            return stale_error(format!(
                "{} {} is used by {kind} {user}",
                file_object.kind, file_object.name
            ));
        }
        self.state.file_objects.remove(&id);
        self.state.certificate_secrets.remove(&id);
        self.state.file_object_names.remove(&(file_object.kind, file_object.name));
        self.record_event(Object::FileObject(id), EventKind::Removed);
        Ok(())
    }

    /// Garbage-collects unused versions and payloads. The result is deterministic, so all managers agree.
    pub(super) fn drop_payloads(&mut self) {
        let unused = self.state.unused_payloads(self.proposed_at);
        for (id, number) in unused.versions {
            if let Some(file_object) = self.state.file_objects.get_mut(&id) {
                Arc::make_mut(file_object).versions.remove(&number);
            }
        }
        for id in unused.payloads {
            self.state.payloads.remove(&id);
        }
    }

    pub(super) fn put_file_object(&mut self, mut file_object: FileObject) {
        file_object.meta.version = self.index;
        file_object.meta.updated_at = self.proposed_at;
        self.record_event(Object::FileObject(file_object.id), EventKind::Updated);
        self.state.store_file_object(Arc::new(file_object));
    }

    pub(super) fn require_file_object(&self, id: FileObjectId) -> Result<FileObject, StaleProposal> {
        match self.state.file_object(id) {
            Some(file_object) => Ok(FileObject::clone(file_object)),
            None => stale_error(format!("secret, config or credential {id} is gone")),
        }
    }

    fn file_object_at_version(&self, id: FileObjectId, version: u64) -> Result<FileObject, StaleProposal> {
        let file_object = self.require_file_object(id)?;
        if file_object.meta.version != version {
            return stale_error(format!("{} {} has changed", file_object.kind, file_object.name));
        }
        Ok(file_object)
    }

    fn file_object_version(&self, payload: PayloadId) -> Result<FileObjectVersion, StaleProposal> {
        let Some(existing) = self.state.payload(payload) else {
            return stale_error(format!("payload {payload} is gone"));
        };
        Ok(FileObjectVersion {
            payload,
            size: existing.bytes.0.len() as u64,
            created_at: self.proposed_at,
            rejected: false,
            rotated: false,
        })
    }
}
