//! Users, groups, API tokens and logins: who may change them, and which grants a credential has now.

mod action;
mod browser;
mod grants;
mod logins;
mod records;
mod resolve;
mod settings;
mod tokens;
mod users;

pub use action::{AccountAction, AccountOperation, authorize};
pub use browser::{
    BrowserCredential, BrowserLogin, LINK_LIFETIME, NewSession, account_key, browser_identity,
};
pub use grants::changes_for_removed_namespace;
pub use logins::{Login, LoginCredential, oidc_user_name, server_ips};
pub use resolve::{check_token, resolve, token_identity, user_identity};
pub use settings::{API_PORT, AccessUpdate, ClientUpdate, LoopbackRedirect, is_secure_url, parse_api_addr};
pub use tokens::{dependent_tokens, token_name};
pub use users::ONE_TIME_TOKEN_LIFETIME;

use crate::rejection::Rejection;
use crate::state::{Change, RequestResult, State};

/// Validates an account action and returns the resulting state changes. Some rules span several accounts, so the leader
/// admits one action at a time.
pub fn admit(state: &State, action: &AccountAction) -> Result<(Vec<Change>, RequestResult), Rejection> {
    use AccountOperation as Op;
    let changes = match &*action.operation {
        Op::AddUser { name, grant, token } => users::add(state, action, name, grant.as_ref(), token),
        Op::ResetUser { name, token } => users::reset(state, name, token),
        Op::SetDisabled { name, disabled } => users::set_disabled(state, name, *disabled),
        Op::RemoveUser { name } => users::remove(state, name),
        Op::Grant { kind, name, grant } => grants::grant(state, action, *kind, name, grant),
        Op::Revoke { kind, name, grant } => grants::revoke(state, *kind, name, grant),
        Op::CreateToken { name, grant, token } => tokens::create(state, action, name, grant, token),
        Op::RemoveToken { name, namespace } => tokens::remove(state, name, namespace),
        Op::LogIn(login) => logins::log_in(state, action, login),
        Op::LogInBrowser(login) => browser::log_in(state, action, login),
        Op::CreateLink { session, ttl } => browser::create_link(state, action, session, *ttl),
        Op::LogOut => logins::log_out(state, &action.actor),
        Op::UpdateSettings(update) => settings::update(state, update),
    }?;
    if !action.force {
        grants::check_last_admin(state, &changes)?;
    }
    Ok((changes, RequestResult::Done))
}
