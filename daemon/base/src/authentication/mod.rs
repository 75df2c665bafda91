//! Authenticates the clients of `api-addr`, and limits and audits their failures.

pub mod certificates;
pub mod connections;
pub mod rate_limit;
pub mod token_uses;

use crate::{audit_queue, clock};
use rate_limit::RateLimiter;
use rswarm_control::model::{AccountKind, AuditRecord, Identity};
use rswarm_control::{State, WallTime, rules::accounts, rules::audit};
use rswarm_proto::access_token::{AccessToken, BrowserToken, TokenKind, hash_secret};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use tonic::Status;

/// The value of `Identity::front_end` for calls from the web UI's process.
pub const UI_FRONT_END: &str = "ui";

static FAILURES: RateLimiter = RateLimiter::per_minute(10);

/// Returns the current wall-clock time, against which credential expiry is checked.
pub fn now() -> WallTime {
    WallTime(clock::now().0)
}

/// The identity of the API token in an `Authorization` header. `connection` is the listener's anonymous identity.
pub fn authenticate_bearer(state: &State, connection: &Identity, header: &str) -> Result<Identity, Status> {
    let bearer = header.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    if connection.front_end == UI_FRONT_END {
        return authenticate_cookie(state, connection, bearer.map_or("", |(_, token)| token));
    }
    let token = bearer.map_or("", |(_, token)| token).parse::<AccessToken>();
    let token = token.map_err(|error| reject(connection, "auth.token", "", &error.to_string()))?;
    let fail = |reason: &str| reject(connection, "auth.token", &token.name, reason);
    if token.kind != TokenKind::Api {
        return Err(fail("this is a one-time token; use it with `rswarm auth login`"));
    }
    let now = now();
    let ca_hash = certificates::ca_hash(state)?;
    let identity = accounts::token_identity(state, &token.name, &token.secret_hash(), &ca_hash, now);
    let identity = with_origin(identity.map_err(|reason| fail(&reason))?, connection);
    token_uses::record_use(identity.generation, now);
    connections::set_client(connection.generation, &identity);
    Ok(identity)
}

fn authenticate_cookie(state: &State, connection: &Identity, cookie: &str) -> Result<Identity, Status> {
    // An invalid cookie is not audited as a failed login, because every open tab gets this error after the browser logs
    // out.
    let expired_error = || Status::unauthenticated("the browser session has ended");
    let token = BrowserToken::parse(cookie).ok_or_else(expired_error)?;
    let hash = bind_to_root(state, &hash_secret(token.secret))?;
    let identity = accounts::browser_identity(state, token.account, &hash).ok_or_else(expired_error)?;
    let account = state.account(token.account).filter(|account| account.is(AccountKind::Token));
    if let Some(token) = account.and_then(|account| account.token.as_ref()) {
        token_uses::record_use(token.id, now());
    }
    Ok(with_origin(identity, connection))
}

/// Derives the stored hash of a session cookie or login link. It includes the root CA's hash, so that a rotation
/// invalidates it like all other credentials.
pub fn bind_to_root(state: &State, secret_hash: &str) -> Result<String, Status> {
    Ok(hash_secret(&format!("{} {secret_hash}", certificates::ca_hash(state)?)))
}

/// Returns `identity` with the front end and client address of `origin`.
pub fn with_origin(identity: Identity, origin: &Identity) -> Identity {
    Identity { front_end: origin.front_end.clone(), address: origin.address.clone(), ..identity }
}

/// Counts and audits a failed authentication attempt, and returns its error. Beyond the rate limit, a failure gets no
/// explanation and no audit record. Valid credentials from the same address keep working: secrets are too long to
/// guess, and a whole office may share one address.
pub fn reject(client: &Identity, action: &str, object: &str, reason: &str) -> Status {
    if !FAILURES.try_acquire(&client.address, Instant::now()) {
        let address = &client.address;
        return Status::resource_exhausted(format!(
            "too many failed attempts from {address}; try again in a minute"
        ));
    }
    audit_queue::push(AuditRecord {
        denied: true,
        detail: reason.into(),
        ..audit::record(client, action, "", object)
    });
    Status::unauthenticated(reason)
}

/// Whether the client's address has used up its failed attempts.
pub fn is_rate_limited(client: &Identity) -> bool {
    FAILURES.is_exhausted(&client.address, Instant::now())
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
