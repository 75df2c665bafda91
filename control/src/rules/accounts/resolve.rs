//! Resolves a credential to its current grants. This runs for every call, so no revocation list is needed.

use super::tokens::ancestors;
use crate::model::AccountKind::{Group, Token, User};
use crate::model::{ALL_NAMESPACES, Account, Grant, Identity, IdentityKind, LoginSession};
use crate::rules::access::Caller;
use crate::state::State;
use crate::time::WallTime;

/// The caller with its current grants. The error says why the credential is no longer valid.
pub fn resolve(state: &State, identity: &Identity, now: WallTime) -> Result<Caller, String> {
    let name = &identity.name;
    let grants = match identity.kind {
        IdentityKind::User => user_grants(state, identity, now)?,
        IdentityKind::Token => {
            let account = state.account(&Token.key(name));
            let account = account.filter(|it| {
                it.token.as_ref().is_some_and(|it| it.id == identity.generation)
                    || it.session(identity.generation).is_some_and(|it| it.expires_at > now)
            });
            let account = account.ok_or_else(|| format!("token {name} was removed"))?;
            check_usable(state, account, now).map_err(|problem| format!("token {name} is {problem}"))?;
            account.grants.clone()
        }
        IdentityKind::Socket
        | IdentityKind::Service
        | IdentityKind::Node
        | IdentityKind::Sync
        | IdentityKind::Anonymous => identity.grants.clone(),
    };
    Ok(Caller::new(identity.clone(), grants))
}

/// The identity of a client whose certificate names this user and session. [`resolve`] decides whether it is valid.
pub fn user_identity(state: &State, name: &str, session_id: u64, expires_at: WallTime) -> Identity {
    let mut identity = Identity {
        generation: session_id,
        expires_at: Some(expires_at),
        ..Identity::new(IdentityKind::User, name)
    };
    if let Some(user) = state.account(&User.key(name))
        && let Some(session) = user.session(session_id)
    {
        identity.home_namespace = match session.home_namespace.as_str() {
            "" => only_namespace(&session_grants(state, user, session)),
            ALL_NAMESPACES => String::new(),
            chosen => chosen.to_owned(),
        };
    }
    identity
}

/// Authenticates an API token. `ca_hash` is that of the cluster's current root certificate.
pub fn token_identity(
    state: &State,
    name: &str,
    secret_hash: &str,
    ca_hash: &str,
    now: WallTime,
) -> Result<Identity, String> {
    let found = state.account(&Token.key(name)).and_then(|account| Some((account, account.token.as_ref()?)));
    // No constant-time comparison is needed, because the timing of a hash comparison reveals nothing about the secret.
    let (account, token) = found.filter(|(_, token)| token.secret_hash == secret_hash).ok_or(
        "the API token is invalid or was removed; an admin can create another with `rswarm token create`",
    )?;
    check_token(state, account, ca_hash, now).map_err(|problem| format!("token {name} is {problem}"))?;
    Ok(Identity {
        generation: token.id,
        expires_at: token.expires_at,
        home_namespace: only_namespace(&account.grants),
        ..Identity::new(IdentityKind::Token, name)
    })
}

/// Checks that an API token works. The error completes the sentence "the token is …".
pub fn check_token(
    state: &State,
    account: &Account,
    ca_hash: &str,
    now: WallTime,
) -> Result<(), &'static str> {
    check_usable(state, account, now)?;
    let is_current = account.token.as_ref().is_some_and(|token| token.ca_hash == ca_hash);
    if is_current { Ok(()) } else { Err("invalid since the root CA was rotated") }
}

fn check_usable(state: &State, account: &Account, now: WallTime) -> Result<(), &'static str> {
    if account.token.as_ref().is_none_or(|token| token.has_expired(now)) {
        Err("expired")
    } else if !account.parent.is_empty() && ancestors(state, account).any(|creator| creator.disabled) {
        Err("suspended while its creator is disabled")
    } else {
        Ok(())
    }
}

fn user_grants(state: &State, identity: &Identity, now: WallTime) -> Result<Vec<Grant>, String> {
    let name = &identity.name;
    let user = state.account(&User.key(name)).ok_or_else(|| format!("user {name} was removed"))?;
    if user.disabled {
        return Err(format!("user {name} is disabled"));
    }
    let invalid = |reason: &str| {
        let login_hint =
            if user.issuer.is_empty() { "a new token from `rswarm user reset`" } else { "--oidc" };
        format!("the login of user {name} {reason}; run `rswarm auth login` with {login_hint}")
    };
    let session = user.session(identity.generation).ok_or_else(|| invalid("was revoked"))?;
    if session.expires_at <= now || identity.expires_at.is_some_and(|at| at <= now) {
        return Err(invalid("has expired"));
    }
    if !user.issuer.is_empty() && state.oidc_settings().is_none_or(|oidc| oidc.issuer != user.issuer) {
        return Err(invalid("is from a former OIDC provider"));
    }
    Ok(session_grants(state, user, session))
}

pub(super) fn session_grants(state: &State, user: &Account, session: &LoginSession) -> Vec<Grant> {
    let groups = session.groups.iter().filter_map(|group| state.account(&Group.key(group)));
    let grants: Vec<_> = user.grants.iter().chain(groups.flat_map(|group| &group.grants)).collect();

    // A RoleBinding cannot express `--no-logs`, and must not lift it.
    let is_restricted = |namespace: &str| {
        grants.iter().any(|grant| {
            grant.excludes_logs && [ALL_NAMESPACES, namespace].contains(&grant.namespace.as_str())
        })
    };
    let restrict = |grant: &&Grant| Grant {
        excludes_logs: grant.excludes_logs || (grant.is_bound && is_restricted(&grant.namespace)),
        ..Grant::clone(grant)
    };
    grants.iter().map(restrict).collect()
}

/// Returns the single namespace that all the grants apply to, or an empty string if they do not name exactly one.
pub(super) fn only_namespace(grants: &[Grant]) -> String {
    let first = grants.first().map(|grant| &grant.namespace).filter(|first| *first != ALL_NAMESPACES);
    first.filter(|first| grants.iter().all(|grant| grant.namespace == **first)).cloned().unwrap_or_default()
}
