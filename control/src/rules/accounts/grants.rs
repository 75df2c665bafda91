//! Grants and revokes the roles of users and groups.

use super::AccountAction;
use super::logins::{GROUP_BYTES_MAX, is_group_name, new_oidc_user};
use super::records::{Changes, check_grant, delete, find, new_account, put, require};
use crate::model::{ALL_NAMESPACES, AccessRole, Account, AccountKind, Grant, OIDC_USER_PREFIX};
use crate::rejection::Rejection;
use crate::state::{Change, State};
use crate::util::spelling::sanitize_for_display;

/// Removes a namespace's grants and tokens, so that a later namespace with its name does not inherit them.
pub fn changes_for_removed_namespace(state: &State, name: &str) -> Vec<Change> {
    let affected =
        state.accounts().filter(|account| account.grants.iter().any(|grant| grant.namespace == name));
    affected.map(|account| without_grants(Account::clone(account), |grant| grant.namespace == name)).collect()
}

pub(super) fn grant(
    state: &State,
    action: &AccountAction,
    kind: AccountKind,
    name: &str,
    grant: &Grant,
) -> Changes {
    require(kind != AccountKind::Token, || "a token's role is fixed; create another token".into())?;
    let mut account = match find(state, kind, name) {
        Err(_) if kind == AccountKind::Group => {
            require(is_group_name(name), || {
                format!("a group's name needs 1 to {GROUP_BYTES_MAX} bytes, without control characters")
            })?;
            new_account(state, action, kind, name)
        }
        Err(_) if name.starts_with(OIDC_USER_PREFIX) => new_oidc_user(state, action, name),
        found => found,
    }?;
    check_grant(state, &account, grant)?;
    if account.grants.contains(grant) {
        return Ok(Vec::new());
    }
    account.grants.retain(|other| other.namespace != grant.namespace || other.is_bound != grant.is_bound);
    account.grants.push(grant.clone());
    account.grants.sort();
    Ok(vec![put(account)])
}

pub(super) fn revoke(state: &State, kind: AccountKind, name: &str, grant: &Grant) -> Changes {
    let Grant { namespace, role, .. } = grant;
    // A user revokes a role wherever it comes from, but a RoleBinding takes back only its own.
    let is_revoked = |held: &Grant| {
        held.namespace == *namespace && held.role == *role && (held.is_bound || !grant.is_bound)
    };
    let has_role = |account: &Account| account.grants.iter().any(is_revoked);
    let account = find(state, kind, name).ok().filter(has_role).ok_or_else(|| {
        Rejection::NotFound(format!(
            "{} {} has no grant of the {role} role in namespace {}; see `rswarm role grants`",
            kind.word(),
            sanitize_for_display(name),
            sanitize_for_display(namespace)
        ))
    })?;
    Ok(vec![without_grants(account, is_revoked)])
}

fn without_grants(mut account: Account, is_removed: impl Fn(&Grant) -> bool) -> Change {
    account.grants.retain(|grant| !is_removed(grant));
    let is_placeholder = !account.issuer.is_empty() && account.last_login_at.is_none() && !account.disabled;
    let exists_for_grants = is_placeholder || !account.is(AccountKind::User);
    if account.grants.is_empty() && exists_for_grants { delete(&account) } else { put(account) }
}

/// Rejects changes that take away the last user or group that can log in as a cluster admin.
pub(super) fn check_last_admin(state: &State, changes: &[Change]) -> Result<(), Rejection> {
    let admin = Grant::new(AccessRole::Admin, ALL_NAMESPACES);
    let oidc = state.oidc_settings();
    let is_admin = |it: &Account| {
        let has_issuer = it.issuer.is_empty() || oidc.is_some_and(|oidc| oidc.issuer == it.issuer);
        let can_log_in =
            it.is(AccountKind::User) && has_issuer || it.is(AccountKind::Group) && oidc.is_some();
        can_log_in && !it.disabled && it.grants.contains(&admin)
    };
    for change in changes {
        if let Change::SetAccount { key, account, .. } = change
            && let Some(before) = state.account(key).filter(|before| is_admin(before))
            && !account.as_deref().is_some_and(is_admin)
            && !state.accounts().any(|other| other.key != *key && is_admin(other))
        {
            return Err(Rejection::FailedPrecondition(format!(
                "{} is the last cluster admin; add another first, or use --force on a manager",
                before.name()
            )));
        }
    }
    Ok(())
}
