//! Changes to secrets, configs, credentials and their payloads.

use super::Transaction;
use crate::ids::{ContentId, PayloadId};
use crate::model::{Content, ContentVersion, Labels, Payload};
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

    pub(super) fn create_content(&mut self, content: &Content) -> Result<(), StaleProposal> {
        let meta = self.allocate_object_number(content.meta.number)?;
        if content.id != ContentId::mint(self.state.id_seed(), meta.number) {
            return stale_error(
                "the id of the secret, config or credential does not match its object number",
            );
        }
        if self.state.content_by_name(content.kind, &content.name).is_some() {
            return stale_error(format!("the {} {} was created concurrently", content.kind, content.name));
        }
        let first = self.content_version(content.current_version().1.payload)?;
        let versions = BTreeMap::from([(1, first)]);
        let declaration = None;
        let content = Content { meta, versions, declaration, ..content.clone() };
        self.record_event(Object::Content(content.id), EventKind::Created);
        self.state.put_content(Arc::new(content));
        Ok(())
    }

    pub(super) fn update_content(
        &mut self,
        id: ContentId,
        version: u64,
        labels: &Labels,
        payload: Option<PayloadId>,
        rotated: bool,
    ) -> Result<(), StaleProposal> {
        let mut content = self.content_at_version(id, version)?;
        content.labels.clone_from(labels);
        if let Some(payload) = payload {
            let next = content.next_version();
            content.versions.insert(next, ContentVersion { rotated, ..self.content_version(payload)? });
        }
        self.put_content(content);
        Ok(())
    }

    pub(super) fn remove_content(&mut self, id: ContentId, version: u64) -> Result<(), StaleProposal> {
        let content = self.content_at_version(id, version)?;
        if let Some((kind, user)) = self.state.lasting_content_user(id) {
            return stale_error(format!("{} {} is used by {kind} {user}", content.kind, content.name));
        }
        self.state.contents.remove(&id);
        self.state.certificate_secrets.remove(&id);
        self.state.content_names.remove(&(content.kind, content.name));
        self.record_event(Object::Content(id), EventKind::Removed);
        Ok(())
    }

    /// Garbage-collects unused versions and payloads. The result is deterministic, so all managers agree.
    pub(super) fn drop_payloads(&mut self) {
        let unused = self.state.unused_payloads(self.proposed_at);
        for (id, number) in unused.versions {
            if let Some(content) = self.state.contents.get_mut(&id) {
                Arc::make_mut(content).versions.remove(&number);
            }
        }
        for id in unused.payloads {
            self.state.payloads.remove(&id);
        }
    }

    pub(super) fn put_content(&mut self, mut content: Content) {
        content.meta.version = self.index;
        content.meta.updated_at = self.proposed_at;
        self.record_event(Object::Content(content.id), EventKind::Updated);
        self.state.store_content(Arc::new(content));
    }

    pub(super) fn require_content(&self, id: ContentId) -> Result<Content, StaleProposal> {
        match self.state.content(id) {
            Some(content) => Ok(Content::clone(content)),
            None => stale_error(format!("secret, config or credential {id} is gone")),
        }
    }

    fn content_at_version(&self, id: ContentId, version: u64) -> Result<Content, StaleProposal> {
        let content = self.require_content(id)?;
        if content.meta.version != version {
            return stale_error(format!("{} {} has changed", content.kind, content.name));
        }
        Ok(content)
    }

    fn content_version(&self, payload: PayloadId) -> Result<ContentVersion, StaleProposal> {
        let Some(existing) = self.state.payload(payload) else {
            return stale_error(format!("payload {payload} is gone"));
        };
        Ok(ContentVersion {
            payload,
            size: existing.bytes.0.len() as u64,
            created_at: self.proposed_at,
            rejected: false,
            rotated: false,
        })
    }
}
