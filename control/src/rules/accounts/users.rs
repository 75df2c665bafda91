//! Adds, resets, disables and removes users.

use super::records::{Changes, check_grant, check_name, delete, find, new_account, put};
use super::{AccountAction, dependent_tokens};
use crate::model::AccountKind::User;
use crate::model::{Account, Grant, HashedToken};
use crate::rejection::Rejection;
use crate::state::State;
use std::time::Duration;

/// How long a one-time token can be used.
pub const ONE_TIME_TOKEN_LIFETIME: Duration = Duration::from_secs(7 * 24 * 3600);

pub(super) fn add(
    state: &State,
    action: &AccountAction,
    name: &str,
    grant: Option<&Grant>,
    token: &HashedToken,
) -> Changes {
    check_name(User, name)?;
    let user = new_account(state, action, User, name)?;
    grant.map(|grant| check_grant(state, &user, grant)).transpose()?;
    Ok(vec![put(Account {
        grants: grant.into_iter().cloned().collect(),
        token: Some(token.clone()),
        ..user
    })])
}

pub(super) fn reset(state: &State, name: &str, token: &HashedToken) -> Changes {
    let user = find(state, User, name)?;
    if !user.issuer.is_empty() {
        return Err(Rejection::FailedPrecondition(format!(
            "user {name} logs in through OIDC and needs no token; `rswarm user disable` blocks the user"
        )));
    }
    Ok(vec![put(Account { token: Some(token.clone()), sessions: Vec::new(), ..user })])
}

pub(super) fn set_disabled(state: &State, name: &str, disabled: bool) -> Changes {
    let user = find(state, User, name)?;
    Ok(if user.disabled == disabled { Vec::new() } else { vec![put(Account { disabled, ..user })] })
}

pub(super) fn remove(state: &State, name: &str) -> Changes {
    let user = find(state, User, name)?;
    Ok(dependent_tokens(state, &user.key).chain([&user]).map(delete).collect())
}
