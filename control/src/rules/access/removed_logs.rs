//! Who may read the log of a task that the cluster no longer lists.

use super::{Action, Caller};
use crate::model::namespace_of;
use crate::state::State;
use crate::time::Timestamp;

impl Caller {
    /// Whether the caller may read the log of a removed container of this service, which was created at `created_at`.
    /// It needs the same role as before. Nobody sees the logs of an earlier namespace with the name of a current one.
    pub fn may_read_removed_log(&self, state: &State, service: &str, created_at: Timestamp) -> bool {
        let namespace = namespace_of(service);
        let is_inherited = state.namespace(namespace).is_some_and(|current| current.created_at > created_at);
        self.sees(service) && self.can(Action::ReadLogs, namespace) && !is_inherited
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{AccessRole, Grant, Identity, IdentityKind};

    #[test]
    fn a_removed_log_needs_the_permission_for_logs_in_its_namespace() {
        let may_read =
            |caller: Caller| caller.may_read_removed_log(&State::default(), "shop/web", Timestamp(1));
        assert!(may_read(Caller::root()));
        assert!(may_read(Caller::user("ann", AccessRole::Viewer, "shop")));
        assert!(!may_read(Caller::user("ann", AccessRole::Admin, "blog")));

        let without_logs = Grant { excludes_logs: true, ..Grant::new(AccessRole::Viewer, "shop") };
        assert!(!may_read(Caller::new(Identity::new(IdentityKind::User, "ann"), vec![without_logs])));

        let mut scoped = Caller::root();
        scoped.scope = Some("blog".into());
        assert!(!may_read(scoped));
    }
}
