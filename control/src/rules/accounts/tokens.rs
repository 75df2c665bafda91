//! API tokens. Each depends on the user or token that created it, so that nobody keeps access through a token after
//! being disabled or removed.

use super::AccountAction;
use super::records::{Changes, check_grant, check_name, delete, find, new_account, not_found, put, require};
use crate::model::AccountKind::{Token, User};
use crate::model::{ALL_NAMESPACES, Account, DEFAULT_NAMESPACE, Grant, HashedToken, IdentityKind, qualify};
use crate::state::State;

/// The maximum length of a token's chain of creators: the user or token that created it, that token's creator, and so
/// on.
const ANCESTORS_MAX: usize = 4;

/// Returns the namespace-qualified name under which a token is stored. Tokens for all namespaces are stored in
/// `default`.
pub fn token_name(namespace: &str, name: &str) -> String {
    qualify(if namespace == ALL_NAMESPACES { DEFAULT_NAMESPACE } else { namespace }, name)
}

/// The tokens that the account with this key has created, directly or through other tokens.
pub fn dependent_tokens<'a>(state: &'a State, key: &'a str) -> impl Iterator<Item = &'a Account> {
    let tokens = state.accounts_of(Token).map(|token| &**token);
    tokens.filter(move |token| ancestors(state, token).any(|ancestor| ancestor.key == key))
}

pub(super) fn ancestors<'a>(
    state: &'a State,
    token: &Account,
) -> impl Iterator<Item = &'a Account> + use<'a> {
    let parents = std::iter::successors(state.account(&token.parent), move |it| state.account(&it.parent));
    parents.map(|account| &**account).take(ANCESTORS_MAX + 1)
}

pub(super) fn create(
    state: &State,
    action: &AccountAction,
    name: &str,
    grant: &Grant,
    token: &HashedToken,
) -> Changes {
    check_name(Token, name)?;
    require(!token.has_expired(action.now), || "a token's lifetime must be positive".into())?;
    let mut account = new_account(state, action, Token, &token_name(&grant.namespace, name))?;
    check_grant(state, &account, grant)?;
    let mut token = token.clone();
    if action.actor.kind == IdentityKind::User {
        account.parent = find(state, User, &action.actor.name)?.key;
    } else if action.actor.kind == IdentityKind::Token {
        let parent = find(state, Token, &action.actor.name)?;
        token.expires_at =
            token.expires_at.into_iter().chain(parent.token.and_then(|it| it.expires_at)).min();
        account.parent = parent.key;
    }
    require(ancestors(state, &account).count() <= ANCESTORS_MAX, || {
        format!("tokens can be nested at most {ANCESTORS_MAX} levels deep; create this token as a user")
    })?;
    Ok(vec![put(Account { grants: vec![grant.clone()], token: Some(token), ..account })])
}

/// Removes a token if its grant is for `namespace`, in which the caller was authorized.
pub(super) fn remove(state: &State, name: &str, namespace: &str) -> Changes {
    let token = find(state, Token, name)?;
    if token.grants.iter().any(|grant| grant.namespace != namespace) {
        return Err(not_found(Token, name));
    }
    Ok(dependent_tokens(state, &token.key).chain([&token]).map(delete).collect())
}
