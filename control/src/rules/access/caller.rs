//! An authenticated client with its current permissions.

use super::Action;
use crate::model::{
    ALL_NAMESPACES, AccessRole, DEFAULT_NAMESPACE, Grant, Identity, IdentityKind, namespace_of,
};
use crate::rejection::Rejection;
use crate::util::spelling::sanitize_for_display;
use std::fmt;

/// The authenticated client of an API call, with its grants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// Who the client is.
    pub identity: Identity,
    /// The namespace that the call is limited to. If `None`, the call covers all namespaces that the client can see.
    pub scope: Option<String>,
    /// The caller's role grants, sorted by namespace.
    grants: Vec<Grant>,
}

impl Identity {
    /// An identity without grants, groups or an address.
    pub fn new(kind: IdentityKind, name: &str) -> Self {
        Self {
            kind,
            name: name.to_owned(),
            generation: 0,
            groups: Vec::new(),
            expires_at: None,
            home_namespace: String::new(),
            grants: Vec::new(),
            front_end: "api".into(),
            address: String::new(),
        }
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            IdentityKind::Socket => f.write_str("a client of this socket"),
            IdentityKind::Anonymous => f.write_str("an anonymous client"),
            kind => write!(f, "{kind} {}", self.name),
        }
    }
}

impl Grant {
    /// Creates a grant of `role` in `namespace`, including access to logs.
    pub fn new(role: AccessRole, namespace: &str) -> Self {
        Self { namespace: namespace.to_owned(), role, excludes_logs: false, is_bound: false }
    }

    fn allows(&self, action: Action) -> bool {
        self.role >= action.role()
            && (!action.is_cluster_wide() || self.namespace == ALL_NAMESPACES)
            && !(self.excludes_logs && action == Action::ReadLogs)
    }
}

impl Caller {
    /// Creates a caller with these grants and no namespace selected.
    pub fn new(identity: Identity, mut grants: Vec<Grant>) -> Self {
        grants.sort();
        Self { identity, scope: None, grants }
    }

    /// Creates the caller for a client of a manager's local socket. Such clients are cluster admins.
    pub fn root() -> Self {
        let grants = vec![Grant::new(AccessRole::Admin, ALL_NAMESPACES)];
        Self::new(Identity { grants: grants.clone(), ..Identity::new(IdentityKind::Socket, "") }, grants)
    }

    /// A user with one grant.
    pub fn user(name: &str, role: AccessRole, namespace: &str) -> Self {
        Self::new(Identity::new(IdentityKind::User, name), vec![Grant::new(role, namespace)])
    }

    /// The caller's grants, sorted by namespace.
    pub fn grants(&self) -> &[Grant] {
        &self.grants
    }

    fn grants_in(&self, namespace: &str) -> impl Iterator<Item = &Grant> {
        [ALL_NAMESPACES, namespace].into_iter().flat_map(|namespace| {
            let first = self.grants.partition_point(|grant| grant.namespace.as_str() < namespace);
            self.grants[first..].iter().take_while(move |grant| grant.namespace == namespace)
        })
    }

    /// The caller's highest role in a namespace, or in [`ALL_NAMESPACES`].
    pub fn role_in(&self, namespace: &str) -> Option<AccessRole> {
        self.grants_in(namespace).map(|grant| grant.role).max()
    }

    /// Whether the caller is an admin of all namespaces.
    pub fn is_cluster_admin(&self) -> bool {
        self.role_in(ALL_NAMESPACES) == Some(AccessRole::Admin)
    }

    /// Whether the caller may take an action in a namespace.
    pub fn can(&self, action: Action, namespace: &str) -> bool {
        self.grants_in(namespace).any(|grant| grant.allows(action))
    }

    /// Whether this call's responses include the objects of a namespace.
    pub fn sees_namespace(&self, namespace: &str) -> bool {
        self.scope.as_deref().is_none_or(|scope| scope == namespace) && self.role_in(namespace).is_some()
    }

    /// Whether this call's responses include the object with this namespace-qualified name.
    pub fn sees(&self, name: &str) -> bool {
        self.sees_namespace(namespace_of(name))
    }

    /// Whether this call's responses include the objects of all namespaces.
    pub fn sees_everything(&self) -> bool {
        self.sees_namespace(ALL_NAMESPACES)
    }

    /// Checks that the caller may take an action in a namespace. The error names the missing role.
    pub fn require(&self, action: Action, namespace: &str) -> Result<(), Rejection> {
        if self.can(action, namespace) { Ok(()) } else { Err(self.denial(action, Some(namespace))) }
    }

    /// Checks that the caller may take an action in the selected namespace, or in any if it selects none. This is for
    /// calls whose objects are not known yet.
    pub fn require_in_scope(&self, action: Action) -> Result<(), Rejection> {
        match &self.scope {
            Some(scope) => self.require(action, scope),
            None if self.grants.iter().any(|grant| grant.allows(action)) => Ok(()),
            None => Err(self.denial(action, None)),
        }
    }

    /// Whether a long-running call may continue after the caller's grants have changed to those of `current`. Only
    /// grants that allow `action` in the selected namespace (or in any, if none is selected) are compared.
    pub fn may_continue(&self, action: Action, current: &Self) -> bool {
        // Ignore the selected namespace for volume and backup writes, because they can name a volume outside it.
        let scope =
            self.scope.as_deref().filter(|_| !matches!(action, Action::WriteVolume | Action::WriteBackup));
        let is_kept = |grant: &Grant| {
            let namespace = scope.unwrap_or(&grant.namespace);
            let is_used =
                grant.allows(action) && [ALL_NAMESPACES, namespace].contains(&grant.namespace.as_str());
            !is_used
                || current.role_in(namespace) >= Some(grant.role)
                    && (grant.excludes_logs || current.can(Action::ReadLogs, namespace))
        };
        self.grants.iter().all(is_kept) && (current.is_cluster_admin() || !self.is_cluster_admin())
    }

    fn denial(&self, action: Action, namespace: Option<&str>) -> Rejection {
        let role = action.role();
        let has_role = namespace.map_or(!self.grants.is_empty(), |it| self.role_in(it).is_some());
        let needed = match namespace {
            _ if action.is_cluster_wide() => "a cluster admin".to_owned(),
            _ if action == Action::ReadLogs && has_role => "a grant that includes logs".to_owned(),
            Some(ALL_NAMESPACES) => format!("the {role} role in all namespaces"),
            Some(namespace) => format!("the {role} role in namespace {}", sanitize_for_display(namespace)),
            None => format!("the {role} role"),
        };
        let implicit =
            if self.scope.is_some() { self.identity.home_namespace.as_str() } else { DEFAULT_NAMESPACE };
        let has_alternative = namespace == Some(implicit) && self.grants.iter().any(|it| it.allows(action));
        let hint = if has_alternative { "; select another namespace with --namespace" } else { "" };
        Rejection::Denied(format!(
            "{} may not {}: that needs {needed}{hint}",
            self.identity,
            action.description()
        ))
    }
}
