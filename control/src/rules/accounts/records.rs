//! Helpers shared by users, groups and API tokens: lookup, name validation, limits and state changes.

use super::AccountAction;
use crate::model::{ALL_NAMESPACES, AccessRole, Account, AccountKind, Grant, IdentityKind};
use crate::rejection::Rejection;
use crate::state::{Change, State};
use crate::util::spelling::sanitize_for_display;

/// The maximum number of accounts of each kind.
pub(super) const ACCOUNTS_MAX: usize = 10_000;
/// The maximum number of grants in one namespace, so that its admins cannot exhaust the cluster-wide account limits.
const NAMESPACE_GRANTS_MAX: usize = 2000;
const NAME_BYTES_MAX: usize = 64;

pub(super) type Changes = Result<Vec<Change>, Rejection>;

/// A copy of an account, to be changed and [`put`] back.
pub(super) fn find(state: &State, kind: AccountKind, name: &str) -> Result<Account, Rejection> {
    state.account(&kind.key(name)).map(|account| Account::clone(account)).ok_or_else(|| not_found(kind, name))
}

pub(super) fn not_found(kind: AccountKind, name: &str) -> Rejection {
    Rejection::NotFound(format!("no such {}: {}", kind.word(), sanitize_for_display(name)))
}

/// Creates an account without grants. Fails if the name is taken or the limit for this kind of account is reached.
pub(super) fn new_account(
    state: &State,
    action: &AccountAction,
    kind: AccountKind,
    name: &str,
) -> Result<Account, Rejection> {
    let key = kind.key(name);
    let kind_name = kind.word();
    let actor = &action.actor;
    if state.account(&key).is_some() {
        return Err(Rejection::AlreadyExists(format!("{kind_name} {name} already exists")));
    }
    if state.accounts_of(kind).count() >= ACCOUNTS_MAX {
        return Err(Rejection::FailedPrecondition(format!(
            "the cluster has the maximum of {ACCOUNTS_MAX} {kind_name}s; remove some first"
        )));
    }
    let created_by = match actor.kind {
        IdentityKind::Anonymous => "login".to_owned(),
        kind => format!("{kind} {}", actor.name).trim_end().to_owned(),
    };
    Ok(Account { key, created_at: action.now, created_by, ..Account::default() })
}

pub(super) fn put(account: Account) -> Change {
    Change::SetAccount {
        key: account.key.clone(),
        version: account.version,
        account: Some(Box::new(account)),
    }
}

pub(super) fn delete(account: &Account) -> Change {
    Change::SetAccount { key: account.key.clone(), version: account.version, account: None }
}

/// Validates the name of a local user or a token. Slashes are forbidden, so that a user's SPIFFE ID cannot be parsed as
/// a node's.
pub(super) fn check_name(kind: AccountKind, name: &str) -> Result<(), Rejection> {
    let is_valid = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-@".contains(&b));
    require(is_valid, || {
        format!(
            "invalid {} name `{}`: use at most {NAME_BYTES_MAX} letters, digits and `._-@`, beginning with a letter \
             or digit",
            kind.word(),
            sanitize_for_display(name)
        )
    })
}

/// Checks a grant that `account` is about to get.
pub(super) fn check_grant(state: &State, account: &Account, grant: &Grant) -> Result<(), Rejection> {
    let namespace = sanitize_for_display(&grant.namespace);
    if grant.namespace != ALL_NAMESPACES && !state.has_namespace(&grant.namespace) {
        return Err(Rejection::NotFound(format!("no such namespace: {namespace}")));
    }
    require(!grant.excludes_logs || grant.role != AccessRole::Admin, || {
        "the admin role cannot exclude logs, because admins can change their own grants".into()
    })?;
    let other_grants =
        state.accounts().filter(|other| other.key != account.key).flat_map(|other| &other.grants);
    if other_grants.filter(|other| other.namespace == grant.namespace).count() >= NAMESPACE_GRANTS_MAX {
        return Err(Rejection::FailedPrecondition(format!(
            "namespace {namespace} has the maximum of {NAMESPACE_GRANTS_MAX} grants and tokens; remove some first"
        )));
    }
    Ok(())
}

pub(super) fn require(is_valid: bool, message: impl FnOnce() -> String) -> Result<(), Rejection> {
    if is_valid { Ok(()) } else { Err(Rejection::Invalid(message())) }
}
