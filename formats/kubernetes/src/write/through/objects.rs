//! Makes ConfigMaps, Secrets and RoleBindings follow native requests.

use super::Reflector;
use crate::json::{object_mut, remove};
use crate::object::Object;
use crate::translate::namespace::granted_roles;
use crate::translate::pod::file_object_name;
use rswarm_control::admission::Rejection;
use rswarm_control::admission::Request;
use rswarm_control::model::{FileObjectKind, Manifest, qualify};
use rswarm_control::rules::accounts::AccountOperation;
use rswarm_control::state::State;

impl Reflector<'_> {
    pub(super) fn reflect_values(&mut self, stored: &Manifest, mut object: Object) -> Result<(), Rejection> {
        let kind = if stored.kind == "Secret" { FileObjectKind::Secret } else { FileObjectKind::Config };
        let mut manifest = stored.clone();
        let is_rollback =
            matches!(self.request, Some(Request::RollbackSet { .. } | Request::ChangeSync { .. }));
        for (key, shown) in &stored.values {
            let name = qualify(&stored.namespace, &file_object_name(&stored.name, key));
            let payload =
                |state: &State| Some(state.file_object_by_name(kind, &name)?.current_version().1.payload);
            let new = payload(self.context.state);
            let is_reflected = if is_rollback {
                new.is_none_or(|new| self.before.has_same_data(new, *shown)) || object.0["immutable"] == true
            } else {
                new == payload(self.before)
            };
            if is_reflected {
                continue;
            }
            if object.0["immutable"] == true {
                return Err(Rejection::FailedPrecondition(format!(
                    "{kind} {name} is a key of {}, which is immutable; replace that with kubectl",
                    object.key()
                )));
            }

            let field = if object.0["data"].get(key).is_some() { "data" } else { "binaryData" };
            remove(object_mut(&mut object.0, field), key);
            manifest.values.remove(key);
            if let Some(payload) = new.and_then(|id| self.before.payload(id)) {
                let is_binary = kind == FileObjectKind::Config && str::from_utf8(&payload.bytes.0).is_err();
                object_mut(&mut object.0, if is_binary { "binaryData" } else { field })[key] = "".into();
                manifest.values.insert(key.clone(), payload.id);
            }
        }
        if manifest.values != stored.values {
            self.put(manifest, &object);
        }
        Ok(())
    }

    pub(super) fn reflect_revocation(
        &mut self,
        stored: &Manifest,
        mut binding: Object,
        operation: &AccountOperation,
    ) {
        let AccountOperation::Revoke { kind, name, grant } = operation else { return };
        let revoked = granted_roles(&binding).into_iter().find(|((subject_kind, subject), role)| {
            subject_kind.eq_ignore_ascii_case(kind.word()) && subject == name && *role == grant.role
        });
        let Some(((kind, _), _)) = revoked else { return };
        let Some(subjects) = binding.0["subjects"].as_array_mut() else { return };

        subjects.retain(|subject| subject["kind"] != kind || subject["name"] != *name);
        if subjects.is_empty() {
            self.manifests.insert(binding.key(), None);
        } else {
            self.put(
                Manifest { grants_roles: !granted_roles(&binding).is_empty(), ..stored.clone() },
                &binding,
            );
        }
    }
}
