//! Browser sessions for the web UI, and the one-time login links that create them.

use super::logins::{TTL_MAX, add_session, authenticate, check_roles, check_ttl};
use super::records::{Changes, find, put, require};
use super::{AccountAction, LoginCredential, resolve, token_identity};
use crate::model::AccountKind::{Token, User};
use crate::model::{Account, Identity, IdentityKind, LoginSession};
use crate::rejection::Rejection;
use crate::rules::http::ui;
use crate::state::{Change, State};
use crate::time::WallTime;
use std::time::Duration;

/// How long a login link can be used.
pub const LINK_LIFETIME: Duration = Duration::from_secs(10 * 60);

/// A session or link to be created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewSession {
    /// The account key (`kind:name`) of the user or API token that owns the session.
    pub account: String,
    /// The randomly generated session ID.
    pub id: u64,
    /// The hash of the client-generated session secret. It also serves as an idempotency key for retries.
    pub secret_hash: String,
}

/// A request for a browser session.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names and types are self-explanatory")]
pub struct BrowserLogin {
    pub session: NewSession,
    pub credential: BrowserCredential,
}

/// The credential that a browser presents to log in.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names and types are self-explanatory")]
pub enum BrowserCredential {
    User(LoginCredential),
    ApiToken { secret_hash: String, ca_hash: String },
    Link { secret_hash: String },
}

/// The key of a client's account, if it is a user or an API token.
pub fn account_key(identity: &Identity) -> Option<String> {
    match identity.kind {
        IdentityKind::User => Some(User.key(&identity.name)),
        IdentityKind::Token => Some(Token.key(&identity.name)),
        _ => None,
    }
}

/// Authenticates a cookie. [`resolve`] decides whether its session is still valid.
pub fn browser_identity(state: &State, key: &str, secret_hash: &str) -> Option<Identity> {
    let account = state.account(key)?;
    let session = find_session(account, secret_hash).filter(|it| it.link_expires_at.is_none())?;
    Some(identity_of(account, session))
}

pub(super) fn log_in(state: &State, action: &AccountAction, login: &BrowserLogin) -> Changes {
    let new = &login.session;
    let now = action.now;
    if is_retry(state, new)? {
        return Ok(Vec::new());
    }
    let name = account_name(new);
    let mut session = new_session(new, TTL_MAX, now);
    let account = match &login.credential {
        BrowserCredential::User(credential) => {
            let (user, groups) = authenticate(state, action, name, credential)?;
            session.groups = groups;
            check_roles(state, &user, &session, credential)?;
            user
        }
        BrowserCredential::ApiToken { secret_hash, ca_hash } => {
            let token = token_identity(state, name, secret_hash, ca_hash, now).map_err(Rejection::Denied)?;
            session.expires_at = session.expires_at.min(token.expires_at.unwrap_or(session.expires_at));
            find(state, Token, name)?
        }
        BrowserCredential::Link { secret_hash } => {
            let mut account = state.account(&new.account).map(|it| Account::clone(it)).unwrap_or_default();
            let link = find_session(&account, secret_hash).filter(|it| it.link_expires_at > Some(now));
            let link = link.cloned().ok_or_else(|| {
                Rejection::Denied(
                    "the link is invalid, expired or already used; `rswarm ui --link` prints another".into(),
                )
            })?;
            resolve(state, &identity_of(&account, &link), now).map_err(Rejection::Denied)?;
            account.sessions.retain(|it| it.id != link.id);
            session = LoginSession { groups: link.groups, ..new_session(new, link.ttl, now) };
            session.expires_at = session.expires_at.min(link.expires_at);
            account
        }
    };
    Ok(add_session(state, account, session, now))
}

pub(super) fn create_link(
    state: &State,
    action: &AccountAction,
    new: &NewSession,
    ttl: Option<Duration>,
) -> Changes {
    let actor = &action.actor;
    let now = action.now;
    if is_retry(state, new)? {
        return Ok(Vec::new());
    }
    let mut link = new_session(new, check_ttl(ttl)?, now.after(LINK_LIFETIME));
    let account = match state.account(&new.account).filter(|it| account_key(actor).as_ref() == Some(&it.key))
    {
        Some(own) => {
            let session = own.session(actor.generation);
            // Browser sessions may not create login links, or a stolen cookie could be used to keep access after
            // logout.
            require(!session.is_some_and(LoginSession::is_browser), || {
                "a browser session cannot create its own links".into()
            })?;
            let limit = session.map(|it| it.expires_at).or(actor.expires_at);
            link.expires_at = link.expires_at.min(limit.unwrap_or(link.expires_at));
            link.groups = session.map(|it| it.groups.clone()).unwrap_or_default();
            Account::clone(own)
        }
        None => find(state, User, account_name(new)).and_then(|user| {
            require(user.issuer.is_empty(), || {
                format!("cannot create a link: user {} logs in through OIDC", user.name())
            })?;
            require(!user.disabled, || format!("user {} is disabled", user.name()))?;
            Ok(user)
        })?,
    };
    link.link_expires_at = Some(now.after(LINK_LIFETIME).min(link.expires_at));
    Ok(add_session(state, account, link, now))
}

pub(super) fn end_all_sessions(state: &State) -> Vec<Change> {
    let affected = state.accounts().filter(|it| it.sessions.iter().any(LoginSession::is_browser));
    affected
        .map(|account| {
            let mut account = Account::clone(account);
            account.sessions.retain(|it| !it.is_browser());
            put(account)
        })
        .collect()
}

/// Whether the request is a retry of a session that already exists. Fails if the web UI is disabled or the secret is
/// missing.
fn is_retry(state: &State, new: &NewSession) -> Result<bool, Rejection> {
    if ui::host(state).is_none() {
        return Err(Rejection::FailedPrecondition(
            "the cluster does not serve the web UI; a cluster admin can run `rswarm update --ui-host HOST`"
                .into(),
        ));
    }
    require(!new.secret_hash.is_empty(), || "a browser session needs a secret".into())?;
    Ok(state.account(&new.account).is_some_and(|it| find_session(it, &new.secret_hash).is_some()))
}

fn account_name(new: &NewSession) -> &str {
    new.account.split_once(':').map_or("", |(_, name)| name)
}

fn new_session(new: &NewSession, ttl: Duration, start: WallTime) -> LoginSession {
    LoginSession {
        id: new.id,
        secret_hash: new.secret_hash.clone(),
        expires_at: start.after(ttl),
        ttl,
        ..LoginSession::default()
    }
}

fn find_session<'a>(account: &'a Account, secret_hash: &str) -> Option<&'a LoginSession> {
    account.sessions.iter().find(|it| it.is_browser() && it.secret_hash == secret_hash)
}

/// Builds the identity for a browser session. It has no default namespace, so the web UI shows all that the account can
/// see.
fn identity_of(account: &Account, session: &LoginSession) -> Identity {
    let kind = if account.is(Token) { IdentityKind::Token } else { IdentityKind::User };
    Identity {
        generation: session.id,
        expires_at: Some(session.expires_at),
        ..Identity::new(kind, account.name())
    }
}
