//! The requests about accounts, and the permissions that they need.

use super::{AccessUpdate, BrowserLogin, Login, NewSession, account_key, token_name};
use crate::model::{ALL_NAMESPACES, AccountKind, Grant, HashedToken, Identity, IdentityKind};
use crate::rejection::Rejection;
use crate::rules::access::{Action, Caller};
use crate::state::State;
use crate::time::WallTime;
use std::time::Duration;

/// A request that changes users, grants, API tokens, sessions or access settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountAction {
    /// The requested operation.
    pub operation: Box<AccountOperation>,
    /// The identity of the requester.
    pub actor: Box<Identity>,
    /// The current time, according to the Raft leader's clock.
    pub now: WallTime,
    /// Whether the cluster may lose its last admin.
    pub force: bool,
}

/// What an [`AccountAction`] does.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names and types are self-explanatory")]
pub enum AccountOperation {
    AddUser { name: String, grant: Option<Grant>, token: HashedToken },
    ResetUser { name: String, token: HashedToken },
    SetDisabled { name: String, disabled: bool },
    RemoveUser { name: String },
    Grant { kind: AccountKind, name: String, grant: Grant },
    Revoke { kind: AccountKind, name: String, grant: Grant },
    CreateToken { name: String, grant: Grant, token: HashedToken },
    RemoveToken { name: String, namespace: String },
    LogIn(Login),
    LogInBrowser(BrowserLogin),
    CreateLink { session: NewSession, ttl: Option<Duration> },
    LogOut,
    UpdateSettings(AccessUpdate),
}

impl AccountAction {
    /// An action without `force`.
    pub fn new(operation: AccountOperation, actor: &Identity, now: WallTime) -> Self {
        Self { operation: Box::new(operation), actor: Box::new(actor.clone()), now, force: false }
    }

    /// Returns the fields of this request's audit log record: action, namespace, object and detail.
    pub fn describe(&self) -> (&'static str, String, String, String) {
        use AccountOperation as Op;
        let owner = |namespace: &str| if namespace == ALL_NAMESPACES { "" } else { namespace }.to_owned();
        let without_grant = |action, name: &str| (action, String::new(), name.to_owned(), String::new());
        let with_grant = |action, object: String, grant: &Grant| {
            let logs = if grant.excludes_logs { ", without logs" } else { "" };
            (action, owner(&grant.namespace), object, format!("{} in {}{logs}", grant.role, grant.namespace))
        };
        match &*self.operation {
            Op::AddUser { name, grant: Some(grant), .. } => with_grant("user.add", name.clone(), grant),
            Op::AddUser { name, grant: None, .. } => without_grant("user.add", name),
            Op::ResetUser { name, .. } => without_grant("user.reset", name),
            Op::SetDisabled { name, disabled: true } => without_grant("user.disable", name),
            Op::SetDisabled { name, disabled: false } => without_grant("user.enable", name),
            Op::RemoveUser { name } => without_grant("user.remove", name),
            Op::Grant { kind, name, grant } => with_grant("role.grant", kind.key(name), grant),
            Op::Revoke { kind, name, grant } => with_grant("role.revoke", kind.key(name), grant),
            Op::CreateToken { name, grant, .. } => {
                with_grant("token.create", token_name(&grant.namespace, name), grant)
            }
            Op::RemoveToken { name, namespace } => {
                ("token.remove", owner(namespace), name.clone(), String::new())
            }
            Op::LogIn(login) => without_grant("auth.login", &login.user),
            Op::LogInBrowser(login) => without_grant("auth.login", &login.session.account),
            Op::CreateLink { session, .. } => without_grant("auth.link", &session.account),
            Op::LogOut => without_grant("auth.logout", &self.actor.name),
            Op::UpdateSettings(update) => ("cluster.update", String::new(), String::new(), update.summary()),
        }
    }
}

/// Checks that the caller may take the action. Only a namespace's admins hand out its roles, so nobody can give more
/// than they have.
pub fn authorize(_: &State, caller: &Caller, action: &AccountAction) -> Result<(), Rejection> {
    use AccountOperation as Op;
    if action.force && caller.identity.kind != IdentityKind::Socket {
        return Err(Rejection::Denied("--force works only through a manager's socket".into()));
    }
    match &*action.operation {
        Op::LogOut if *action.actor == caller.identity => Ok(()),
        Op::CreateLink { session, .. }
            if *action.actor == caller.identity
                && account_key(&caller.identity).as_ref() == Some(&session.account) =>
        {
            Ok(())
        }
        // Logins can require this permission because the leader submits them as itself, not as the user who logs in.
        Op::LogIn(_)
        | Op::LogInBrowser(_)
        | Op::CreateLink { .. }
        | Op::LogOut
        | Op::AddUser { .. }
        | Op::ResetUser { .. }
        | Op::SetDisabled { .. }
        | Op::RemoveUser { .. } => caller.require(Action::ManageUsers, ALL_NAMESPACES),
        Op::Grant { grant, .. } | Op::Revoke { grant, .. } => {
            caller.require(Action::ManageGrants, &grant.namespace)
        }
        Op::CreateToken { grant: Grant { namespace, .. }, .. } | Op::RemoveToken { namespace, .. } => {
            caller.require(Action::ManageTokens, namespace)
        }
        Op::UpdateSettings(_) => caller.require(Action::ManageSettings, ALL_NAMESPACES),
    }
}
