//! User login and logout.

use super::AccountAction;
use super::records::{ACCOUNTS_MAX, Changes, delete, find, new_account, put, require};
use super::resolve::{only_namespace, session_grants};
use crate::model::AccountKind::{Group, Token, User};
use crate::model::{ALL_NAMESPACES, Account, Identity, IdentityKind, LoginSession, OIDC_USER_PREFIX};
use crate::rejection::Rejection;
use crate::state::{Change, State};
use crate::time::WallTime;
use crate::util::spelling::sanitize_for_display;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

/// The default and maximum lifetime of a user's certificate.
pub(super) const TTL_MAX: Duration = Duration::from_secs(12 * 3600);
/// How long after logging in a local (non-OIDC) user can keep renewing the client certificate.
const RENEWAL_PERIOD: Duration = Duration::from_secs(30 * 24 * 3600);
const RETRY_PERIOD: Duration = Duration::from_secs(30);
/// The maximum number of sessions of each kind per account. Another login evicts the oldest session.
const SESSIONS_MAX: usize = 8;
/// The maximum number of OIDC groups stored in a session. Groups that have grants take priority.
const GROUPS_MAX: usize = 64;
pub(super) const GROUP_BYTES_MAX: usize = 255;
/// The maximum length of an encoded `sub` claim: 255 bytes (OpenID Connect Core, section 2), each of which may be
/// percent-encoded.
const SUBJECT_BYTES_MAX: usize = 3 * 255;
const SERVER_IPS_MAX: usize = 64;

/// A request for a new session. [`LoginSession`] documents the fields.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names and types are self-explanatory")]
pub struct Login {
    pub user: String,
    pub credential: LoginCredential,
    pub session_id: u64,
    pub csr_hash: String,
    pub ttl: Option<Duration>,
    pub home_namespace: String,
    pub server_ip: Option<IpAddr>,
}

/// The credential that a user presents to log in.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names and types are self-explanatory")]
pub enum LoginCredential {
    /// A one-time token, and the hash of the cluster's current root certificate.
    OneTimeToken { secret_hash: String, ca_hash: String },
    /// The claims of a verified ID token. `omits_groups` says that the provider found the groups too many to list.
    Oidc { issuer: String, display_name: String, groups: Vec<String>, omits_groups: bool },
}

/// The name of the user with this `sub` claim. Different subjects have different names.
pub fn oidc_user_name(subject: &str) -> String {
    let encode = |b| if is_unreserved(b) { char::from(b).to_string() } else { format!("%{b:02X}") };
    std::iter::once(OIDC_USER_PREFIX.to_owned()).chain(subject.bytes().map(encode)).collect()
}

/// The configured public addresses of the API, and those at which users have logged in.
pub fn server_ips(state: &State, now: WallTime) -> BTreeSet<IpAddr> {
    let configured = state.cluster().into_iter().flat_map(|cluster| &cluster.settings.access.api_public_ips);
    let sessions = state.accounts_of(User).flat_map(|user| &user.sessions).filter(|it| it.expires_at > now);
    let mut ips = BTreeSet::new();
    for ip in configured.chain(sessions.map(|session| &session.server_ip)) {
        ips.extend(ip.parse::<IpAddr>().ok().filter(|_| ips.len() < SERVER_IPS_MAX));
    }
    ips
}

pub(super) fn log_in(state: &State, action: &AccountAction, login: &Login) -> Changes {
    let name = &login.user;
    let now = action.now;
    let ttl = check_ttl(login.ttl)?;
    let existing = find(state, User, name).ok();
    // Accept a retry without authenticating again: it yields a certificate for the same key and session, which is
    // useless to anyone else.
    let mut sessions = existing.iter().flat_map(|user| &user.sessions);
    if sessions.any(|it| it.csr_hash == login.csr_hash && is_within_retry_period(it, &login.credential, now))
    {
        return Ok(Vec::new());
    }
    let (mut user, groups) = authenticate(state, action, name, &login.credential)?;
    let mut session = LoginSession {
        id: login.session_id,
        csr_hash: login.csr_hash.clone(),
        expires_at: now.after(session_lifetime(&login.credential, ttl)),
        ttl,
        groups,
        home_namespace: login.home_namespace.clone(),
        server_ip: login.server_ip.map(|ip| ip.to_string()).unwrap_or_default(),
        ..LoginSession::default()
    };
    check_roles(state, &user, &session, &login.credential)?;
    if session.home_namespace.is_empty() {
        session.home_namespace = choose_default_namespace(state, &user, &session);
    }
    user.sessions.retain(|it| it.csr_hash != session.csr_hash);
    Ok(add_session(state, user, session, now))
}

/// Checks a credential, and returns its user and groups.
pub(super) fn authenticate(
    state: &State,
    action: &AccountAction,
    name: &str,
    credential: &LoginCredential,
) -> Result<(Account, Vec<String>), Rejection> {
    let existing = find(state, User, name).ok();
    let now = action.now;
    let (user, groups) = match credential {
        LoginCredential::OneTimeToken { secret_hash, ca_hash } => {
            (redeem_one_time_token(existing, secret_hash, ca_hash, now)?, Vec::new())
        }
        LoginCredential::Oidc { issuer, display_name, groups, .. } => {
            let user = existing.map_or_else(|| new_oidc_user(state, action, name), Ok)?;
            if user.issuer != *issuer {
                return Err(Rejection::Denied(format!(
                    "user {name} belongs to another OIDC issuer; a cluster admin must remove that user first"
                )));
            }
            let display_name = display_name.chars().filter(|c| !c.is_control()).take(128).collect();
            (Account { display_name, ..user }, select_groups(state, groups))
        }
    };
    if user.disabled {
        return Err(Rejection::Denied(format!("user {name} is disabled")));
    }
    Ok((user, groups))
}

/// Adds a session to an account, evicting the oldest if necessary. Certificate sessions, browser sessions and login
/// links have separate limits, so that one kind cannot evict another.
pub(super) fn add_session(
    state: &State,
    mut account: Account,
    session: LoginSession,
    now: WallTime,
) -> Vec<Change> {
    let kind = |it: &LoginSession| (it.is_browser(), it.link_expires_at.is_some());
    account.sessions.retain(|it| it.link_expires_at.unwrap_or(it.expires_at) > now);
    let same_kind = account.sessions.iter().rev().filter(|it| kind(it) == kind(&session));
    let evicted: Vec<u64> = same_kind.skip(SESSIONS_MAX - 1).map(|it| it.id).collect();
    account.sessions.retain(|it| !evicted.contains(&it.id));
    if session.link_expires_at.is_none() {
        account.last_login_at = Some(now);
    }
    account.sessions.push(session);
    let eviction = if account.version == 0 { evict_idle_user(state, now) } else { None };
    eviction.into_iter().chain([put(account)]).collect()
}

pub(super) fn check_ttl(ttl: Option<Duration>) -> Result<Duration, Rejection> {
    let ttl = ttl.unwrap_or(TTL_MAX);
    require((Duration::from_secs(1)..=TTL_MAX).contains(&ttl), || "--ttl must be between 1s and 12h".into())?;
    Ok(ttl)
}

pub(super) fn log_out(state: &State, actor: &Identity) -> Changes {
    let token = find(state, Token, &actor.name).ok();
    let token =
        token.filter(|it| actor.kind == IdentityKind::Token && it.session(actor.generation).is_some());
    require(actor.kind == IdentityKind::User || token.is_some(), || {
        "only a user who has logged in can log out".into()
    })?;
    let mut user = token.map_or_else(|| find(state, User, &actor.name), Ok)?;
    user.sessions.retain(|session| session.id != actor.generation);
    Ok(vec![put(user)])
}

pub(super) fn new_oidc_user(state: &State, action: &AccountAction, name: &str) -> Result<Account, Rejection> {
    let oidc = state.oidc_settings().ok_or_else(|| {
        Rejection::FailedPrecondition(
            "the cluster has no OIDC provider; see `rswarm update --oidc-issuer`".into(),
        )
    })?;
    let subject = name.strip_prefix(OIDC_USER_PREFIX).unwrap_or_default();
    let is_encoded = subject.bytes().all(|b| is_unreserved(b) || b == b'%');
    require(is_encoded && (1..=SUBJECT_BYTES_MAX).contains(&subject.len()), || {
        format!(
            "invalid user name `{}`: use the name that `rswarm auth login` prints",
            sanitize_for_display(name)
        )
    })?;
    Ok(Account { issuer: oidc.issuer.clone(), ..new_account(state, action, User, name)? })
}

pub(super) fn is_group_name(name: &str) -> bool {
    (1..=GROUP_BYTES_MAX).contains(&name.len()) && !name.chars().any(char::is_control)
}

fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"._-@".contains(&byte)
}

/// Returns how long a session lasts. An OIDC session expires with its first certificate, because its group claims would
/// go stale.
fn session_lifetime(credential: &LoginCredential, ttl: Duration) -> Duration {
    match credential {
        LoginCredential::OneTimeToken { .. } => RENEWAL_PERIOD,
        LoginCredential::Oidc { .. } => ttl,
    }
}

/// Whether a session is new enough for its login to be retried. A late retry could otherwise replace a certificate that
/// is no longer valid.
fn is_within_retry_period(session: &LoginSession, credential: &LoginCredential, now: WallTime) -> bool {
    session_lifetime(credential, session.ttl).saturating_sub(session.expires_at.since(now))
        < session.ttl.min(RETRY_PERIOD)
}

/// Uses up a one-time token. The error does not reveal whether the user exists.
fn redeem_one_time_token(
    user: Option<Account>,
    secret_hash: &str,
    ca_hash: &str,
    now: WallTime,
) -> Result<Account, Rejection> {
    let mut user = user.unwrap_or_default();
    match user.token.take() {
        Some(it) if it.secret_hash == secret_hash && it.ca_hash == ca_hash && !it.has_expired(now) => {
            Ok(user)
        }
        _ => Err(Rejection::Denied(
            "the one-time token is invalid, expired or already used; a cluster admin can issue another with \
             `rswarm user reset`"
                .into(),
        )),
    }
}

fn select_groups(state: &State, claimed: &[String]) -> Vec<String> {
    let valid = claimed.iter().filter(|group| is_group_name(group));
    let ranked: BTreeSet<_> =
        valid.map(|group| (state.account(&Group.key(group)).is_none(), group)).collect();
    ranked.into_iter().take(GROUPS_MAX).map(|(_, group)| group.clone()).collect()
}

/// Chooses the default namespace for a session's commands. The choice is stored at login, because any namespace's admin
/// can later change the user's grants.
fn choose_default_namespace(state: &State, user: &Account, session: &LoginSession) -> String {
    let grants = session_grants(state, user, session);
    let previous = user.sessions.iter().rfind(|it| !it.is_browser()).map(|it| &it.home_namespace);
    match (previous, only_namespace(&grants)) {
        (Some(home), _) if grants.iter().any(|grant| grant.namespace == *home) => home.clone(),
        (_, only) if only.is_empty() && !grants.is_empty() => ALL_NAMESPACES.to_owned(),
        (_, only) => only,
    }
}

pub(super) fn check_roles(
    state: &State,
    user: &Account,
    session: &LoginSession,
    credential: &LoginCredential,
) -> Result<(), Rejection> {
    let name = user.name();
    let home = &session.home_namespace;
    let grants = session_grants(state, user, session);
    // Reject OIDC users who have no role, or anyone with an ID token from a public provider could fill the user table.
    if grants.is_empty() && !user.issuer.is_empty() {
        if matches!(credential, LoginCredential::Oidc { omits_groups: true, .. }) {
            return Err(Rejection::Denied(format!(
                "user {name} has no role, because the provider omits the groups of users who have too many; an admin can \
                 have it send only the groups that are assigned to the application"
            )));
        }
        let groups = if session.groups.is_empty() { "none".into() } else { session.groups.join(", ") };
        return Err(Rejection::Denied(format!(
            "user {name} has no role (groups: {groups}); an admin can grant one with `rswarm role grant ROLE \
             --user {name}`, or with --group"
        )));
    }
    let has_role = grants.iter().any(|grant| grant.namespace == *home || grant.namespace == ALL_NAMESPACES);
    require(home.is_empty() || has_role && (home == ALL_NAMESPACES || state.has_namespace(home)), || {
        format!("namespace {} does not exist, or user {name} has no role there", sanitize_for_display(home))
    })
}

/// Once the user table is half full, makes room for a new OIDC user by deleting the longest-idle one that has no
/// grants, tokens or live sessions and is not disabled.
fn evict_idle_user(state: &State, now: WallTime) -> Option<Change> {
    state.accounts_of(User).nth(ACCOUNTS_MAX / 2)?;
    let parents: BTreeSet<_> = state.accounts_of(Token).map(|token| &token.parent).collect();
    let idle = state.accounts_of(User).filter(|user| {
        let has_effect = user.disabled || !user.grants.is_empty() || parents.contains(&user.key);
        !user.issuer.is_empty()
            && !has_effect
            && user.sessions.iter().all(|session| session.expires_at <= now)
    });
    idle.min_by_key(|user| user.last_login_at).map(|user| delete(user))
}
