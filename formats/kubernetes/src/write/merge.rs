//! Merges the objects of a write with the stored ones.

use super::node_ports::release_node_ports;
use super::{Planner, key_of, secrets, stored};
use crate::claims::{CLAIM, forget_local_volume};
use crate::diagnostic::{Diagnostics, Severity};
use crate::json::{object_mut, remove};
use crate::names::revision_hash;
use crate::object::{Object, ObjectKey};
use crate::ownership::Ownership;
use crate::prepare::prepare;
use crate::resource::Resource;
use crate::status;
use crate::translate::{namespace::granted_roles, service_name};
use rswarm_control::admission::{Done, Rejection};
use rswarm_control::leader::sync::is_rolled_back;
use rswarm_control::model::{DEFAULT_NAMESPACE, Manifest, ObjectKind, ObjectRef, local_name, qualify};
use rswarm_control::util::spelling::sanitize_for_display;
use std::collections::BTreeSet;
use std::sync::Arc;

pub(super) const OBJECT_BYTES_MAX: usize = 512 << 10;
const VALUES_BYTES_MAX: usize = 1 << 20;
const KEYS_MAX: usize = 1_000;

impl Planner<'_> {
    /// Applies the write to the manifests, and returns the objects that translating `namespaces` needs.
    pub(super) fn merge(&mut self, namespaces: &BTreeSet<String>) -> Result<Vec<Object>, Rejection> {
        let state = self.state;
        let write = self.write;
        self.manifests = state.manifests().map(|it| (key_of(it), it.clone())).collect();
        let mut objects = Vec::new();
        self.forget_deleted_pods(namespaces);
        for (object, version) in &write.objects {
            self.check_version(&object.key(), *version)?;
            match self.partly_writable(object) {
                Some(current) => objects.extend(self.put_part(object, &current)?),
                None => objects.extend(self.put(object.clone())?),
            }
            self.warn_of_kept_job(object);
        }
        for (key, version) in &write.deletions {
            self.check_version(key, *version)?;
            if self.submitted.contains(key)
                || key.kind == "Namespace" && (key.name == DEFAULT_NAMESPACE || key.name.is_empty())
            {
                return Err(Rejection::Invalid(format!(
                    "{} cannot be deleted",
                    sanitize_for_display(&key.to_string())
                )));
            }
            self.check_stack_of(key)?;
            self.request_deletion(key)?;
        }
        let named_namespaces = write.named_namespaces();
        let is_unwanted = |key: &ObjectKey, owner: &str| {
            write.empties_namespace(&key.namespace)
                || write.prune
                    && !owner.is_empty()
                    && local_name(owner) == write.stack
                    && named_namespaces.contains(&key.namespace)
        };
        let unwanted = self
            .manifests
            .iter()
            .filter(|(key, it)| !self.submitted.contains(key) && is_unwanted(key, &it.owner));
        for key in Vec::from_iter(unwanted.map(|(key, _)| key.clone())) {
            self.delete(key);
        }
        self.retain_stateful_set_claims(namespaces);
        let has_policy =
            self.manifests.keys().any(|it| it.kind == "NetworkPolicy" && namespaces.contains(&it.namespace));
        for (key, manifest) in self.manifests.iter().filter(|(key, _)| !self.submitted.contains(key)) {
            let is_selectable = has_policy && (key.kind == "Service" || !manifest.revisions.is_empty());
            let is_record = || manifest.is_readable && secrets::is_helm_record(&stored::parse(manifest));
            if (key.namespace.is_empty() || namespaces.contains(&key.namespace) || is_selectable)
                && !is_record()
            {
                objects.push(stored::with_values(state, manifest));
            }
        }
        objects.retain(|it| !secrets::is_helm_record(it));
        self.keep_former_selectors(&mut objects);
        Ok(objects)
    }

    /// A write that names a stack deletes only that stack's objects.
    fn check_stack_of(&self, key: &ObjectKey) -> Result<(), Rejection> {
        let stack = &self.write.stack;
        let is_foreign =
            |manifest: &Arc<Manifest>| !key.namespace.is_empty() && local_name(&manifest.owner) != stack;
        if stack.is_empty() || !self.stored(key).is_some_and(is_foreign) {
            return Ok(());
        }
        let message =
            format!("{key} does not belong to stack {stack}; leave out --stack to delete it anyway");
        Err(Rejection::FailedPrecondition(sanitize_for_display(&message)))
    }

    fn check_version(&self, key: &ObjectKey, expected: Option<u64>) -> Result<(), Rejection> {
        if expected.is_none_or(|it| it == self.stored(key).map_or(0, |it| it.version)) {
            return Ok(());
        }
        Err(Rejection::Conflict(format!(
            "{} has changed since it was read; retry",
            sanitize_for_display(&key.to_string())
        )))
    }

    pub(super) fn delete(&mut self, key: ObjectKey) {
        let old = self.manifests.remove(&key);
        if let Some(claim) =
            old.as_ref().filter(|old| old.retains_data && !self.write.empties_namespace(&key.namespace))
        {
            self.remember_retention(claim);
        }
        if old.as_ref().is_some_and(|it| !it.revisions.is_empty()) {
            self.replaced.insert(qualify(&key.namespace, &service_name(&key.name)));
        }
        let existed = old.is_some() || key.kind == "Namespace" && self.state.has_namespace(&key.name);
        self.plan.outcomes.push((key, existed.then_some(Done::Removed)));
    }

    /// Validates a submitted object and updates its manifest. Returns the prepared object, or `None` if it has errors.
    fn put(&mut self, mut object: Object) -> Result<Option<Object>, Rejection> {
        let key = object.key();
        let write = self.write;
        let before = self.stored(&key);
        let old = before.map(|it| stored::with_values(self.state, it));
        if key.kind == "Secret" {
            self.resolve_values(&mut object, old.as_ref());
        }
        if key.kind == "CronJob" && object.at("spec.suspend").is_null() {
            self.without_suspension.insert(key.clone());
        }
        forget_local_volume(&mut object);
        let manager = write.field_manager.as_ref();
        let rendered = manager.and_then(|_| self.rendered_object(&key));
        let ownership = manager.map(|it| {
            Ownership::begin(it, self.live_object(old.as_ref().or(rendered.as_ref())), &mut object, self.now)
        });
        release_node_ports(&mut object, rendered.as_ref());
        if key.kind == "Secret" {
            secrets::redact_last_applied(&mut object);
        }
        // A stack replaces a changed Job or Pod, which the API treats as immutable.
        let is_replaceable = !write.stack.is_empty() && ["Job", "Pod"].contains(&key.kind.as_str());
        let mut diagnostics = Diagnostics::default();
        prepare(&mut object, old.as_ref().filter(|_| !is_replaceable), write.validation, &mut diagnostics);
        if let Some(old) = old.as_ref().filter(|_| !write.applies()) {
            drop_repeated_warnings(old, &mut diagnostics);
        }
        let owner = (!write.stack.is_empty() && !key.namespace.is_empty())
            .then(|| qualify(&key.namespace, &write.stack));
        self.check_submission(&object, owner.as_ref(), &mut diagnostics);
        self.keep_server_fields(&mut object, old.as_ref());
        if let Some(ownership) = ownership.filter(|_| !diagnostics.has_errors())
            && let Err(conflicts) = ownership.finish(&mut object, rendered.as_ref())
        {
            diagnostics.error(&object.root(), "the apply would change fields of other managers");
            self.plan.conflicts.extend(conflicts);
        }
        if !diagnostics.has_errors() {
            self.allocate_node_ports(&mut object, old.as_ref(), &mut diagnostics);
        }
        let mut bare = object.clone();
        let values = stored::take_values(&mut bare);
        let json = bare.0.to_string();
        check_size(&object, &json, &values, &mut diagnostics);
        let is_valid = !diagnostics.has_errors();
        self.plan.diagnostics.0.append(&mut diagnostics.0);
        if !is_valid {
            return Ok(None);
        }

        let ObjectKey { namespace, kind, name } = key.clone();
        let is_readable = write.stack.is_empty() && secrets::is_from_helm(&object);
        let new = Manifest {
            namespace,
            kind,
            name,
            owner: owner.unwrap_or_default(),
            created_at: self.now,
            is_readable,
            is_reconciled: self.state.writes_through(),
            ..Manifest::default()
        };
        let mut manifest = before.map_or(new, |it| Manifest::clone(it));
        manifest.json = json;
        manifest.masked_json = stored::masked_json(&bare.0);
        manifest.deleted_at = None;
        manifest.is_reverted = false;
        manifest.grants_roles = !granted_roles(&object).is_empty();
        let previous_values = std::mem::take(&mut manifest.values);
        for (name, bytes) in values {
            let unchanged = previous_values
                .get(&name)
                .filter(|id| self.state.payload(**id).is_some_and(|it| *it.bytes.0 == *bytes));
            let id = unchanged.map_or_else(|| self.payload(&bytes), |id| Ok(*id))?;
            manifest.values.insert(name, id);
        }
        // Bump the generation only for a real spec change, not for derived fields that a patch merely writes back.
        if old.is_none_or(|old| {
            old.0["spec"] != object.0["spec"] && rendered.is_none_or(|it| it.0["spec"] != object.0["spec"])
        }) {
            manifest.generation += 1;
            self.replaced.extend(
                is_replaceable
                    .then(|| qualify(&key.namespace, &service_name(&key.name)))
                    .filter(|_| before.is_some() && write.sync.is_none()),
            );
        }
        self.record_template(&object, &mut manifest);
        let mut saved = object.clone();
        if key.kind == "Secret" {
            secrets::replace_values_with_payload_refs(&mut saved, &manifest);
        }
        self.plan.saved_objects.push(saved);
        let outcome =
            before.map_or(Done::Created, |it| if **it == manifest { Done::Unchanged } else { Done::Updated });
        self.plan.outcomes.push((key.clone(), Some(outcome)));
        self.manifests.insert(key, Arc::new(manifest));
        Ok(Some(object))
    }

    fn check_submission(&mut self, object: &Object, owner: Option<&String>, diagnostics: &mut Diagnostics) {
        let key = object.key();
        let root = object.root();
        let before = self.stored(&key);
        if let Some(other) =
            before.map(|it| &it.owner).filter(|it| owner.is_some_and(|new_owner| new_owner != *it))
        {
            let other = if other.is_empty() { "the Kubernetes API".into() } else { format!("stack {other}") };
            diagnostics
                .error(&root, format!("the object belongs to {other}; change it there, or delete it first"));
        }
        // In a terminating namespace, reject new objects and any write to a claim, which would cancel the claim's
        // deletion.
        if (before.is_none() || key.kind == CLAIM)
            && self.state.manifest("", "Namespace", &key.namespace).is_some_and(|it| it.deleted_at.is_some())
        {
            diagnostics.error(&root, "the object's namespace is being deleted; wait until it is gone");
        } else if before.is_some_and(|it| it.deleted_at.is_some()) {
            diagnostics.warn(&root, "the object's pending deletion is canceled");
        }
        if before.is_some_and(|stored| self.undoes_automatic_rollback(stored, object)) {
            diagnostics.error(&root, "it was rolled back automatically, so its previous template is the one that failed; to try that again, apply it");
        }
        if secrets::has_placeholder(object) {
            diagnostics.error(
                &root,
                "the object contains the placeholder of a write-only Secret; supply the real value",
            );
        }
        if !self.submitted.insert(key) {
            diagnostics.error(&root, "the object is declared twice");
        }
    }

    /// Whether the write is the `rollout undo` with which a script reacts to a failure that is already rolled back.
    fn undoes_automatic_rollback(&self, stored: &Manifest, object: &Object) -> bool {
        let is_explicit =
            self.write.field_manager.as_ref().is_some_and(|manager| manager.name.starts_with("kubectl-set"));
        let failed = stored.revisions.iter().nth_back(1).zip(object.pod_template());
        let name = stored::service_of(stored);
        let is_rolled_back_by_sync = self.state.sync_of_manifests(&stored.owner).is_some_and(|(_, stack)| {
            let rollback = self.state.releases_of(&stored.owner).pop().filter(|_| is_rolled_back(stack));
            rollback.is_some_and(|rollback| {
                rollback.change_of(ObjectRef::new(ObjectKind::Service, &name)).is_some()
            }) && !stack.drift.contains(&stored.reference())
        });
        (stored.is_reverted || is_rolled_back_by_sync)
            && self.effect == Some(crate::operation::Effect::RollBack)
            && !is_explicit
            && failed.is_some_and(|(failed, template)| failed.hash == revision_hash(self.state, &template))
    }

    /// The object as clients read it, with its derived fields; `None` if it does not exist or is read-only.
    fn rendered_object(&self, key: &ObjectKey) -> Option<Object> {
        let is_writable = self.stored(key).is_some() || stored::IMPLICIT_KINDS.contains(&key.kind.as_str());
        let resource = Resource::for_kind(&key.kind).filter(|_| is_writable)?;
        status::get(self.state, resource, &key.namespace, &key.name)
    }

    /// The live object that a server-side apply merges into. It has the service's current replica count, because users
    /// can scale a workload without changing its manifest.
    fn live_object(&self, old: Option<&Object>) -> Object {
        let mut live = old.cloned().unwrap_or_default();
        let service = self.state.service_by_name(&qualify(live.namespace(), &service_name(live.name())));
        let count =
            service.filter(|it| it.autoscale.is_none()).and_then(|it| it.desired_spec().mode.replicas());
        if let Some(count) =
            count.filter(|_| live.pod_template().is_some() && !live.at("spec.replicas").is_null())
        {
            object_mut(&mut live.0, "spec")["replicas"] = count.into();
        }
        live
    }

    /// Resets the server-managed fields that a client may send back: generated metadata, and a replica count chosen by
    /// an autoscaler.
    fn keep_server_fields(&self, object: &mut Object, old: Option<&Object>) {
        let hex = stored::hash(&format!("{:?} {}", object.key(), self.now.0));
        let uid = [0..8, 8..12, 12..16, 16..20, 20..32].map(|it| &hex[it]).join("-");
        let metadata = object_mut(&mut object.0, "metadata");
        metadata["uid"] = old.map_or(uid.as_str(), |it| it.at("metadata.uid").text()).into();
        for field in ["resourceVersion", "generation", "creationTimestamp"] {
            remove(metadata, field);
        }
        let service = self.state.service_by_name(&qualify(object.namespace(), &service_name(object.name())));
        if let Some((old, autoscale)) = old.zip(service.and_then(|it| it.autoscale.as_ref()))
            && self.write.stack.is_empty()
            && *object.at("spec.replicas") == autoscale.replicas
        {
            let spec = object_mut(&mut object.0, "spec");
            remove(spec, "replicas");
            if let Some(replicas) = old.0["spec"].get("replicas") {
                spec["replicas"] = replicas.clone();
            }
        }
    }

    fn record_template(&self, object: &Object, manifest: &mut Manifest) {
        let Some(template) = object.pod_template() else { return };
        let hash = revision_hash(self.state, &template);
        // Track whether the workload is limited to an editor's permissions. Only an admin applying a new template from
        // a stack's files lifts the limit, because a patch keeps the rest of what an editor wrote. A non-admin sets it
        // by changing the template, or by changing a blocked workload, which has not been authorized yet.
        let is_new = manifest.revisions.last().is_none_or(|it| it.hash != hash);
        if self.caller.is_cluster_admin() {
            manifest.is_restricted &= !is_new || self.write.stack.is_empty();
        } else {
            manifest.is_restricted |= is_new || !manifest.blocked.is_empty();
        }
        stored::push_template(self.state, manifest, &template, hash, self.now);
    }
}

/// A command that changes some fields of an object is not warned about the others again.
fn drop_repeated_warnings(old: &Object, diagnostics: &mut Diagnostics) {
    let mut known = Diagnostics::default();
    prepare(&mut old.clone(), None, crate::FieldValidation::Ignore, &mut known);
    diagnostics
        .0
        .retain(|diagnostic| diagnostic.severity != Severity::Warning || !known.0.contains(diagnostic));
}

fn check_size(object: &Object, json: &str, values: &[(String, Vec<u8>)], diagnostics: &mut Diagnostics) {
    if json.len() > OBJECT_BYTES_MAX
        || values.len() > KEYS_MAX
        || values.iter().map(|it| it.1.len()).sum::<usize>() > VALUES_BYTES_MAX
    {
        let message =
            format!("the object is too large (maximum 512 KiB, plus {KEYS_MAX} values with 1 MiB in all)");
        diagnostics.error(&object.root(), message);
    }
}
