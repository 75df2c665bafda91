//! The login page, and the routes that begin and end sessions. An OIDC login keeps its state in a cookie, so any
//! manager can finish it.

use super::sessions::Sessions;
use super::{Browser, SESSION_COOKIE, own_origin, public_error};
use crate::access::{constant_time_eq, cookie_values};
use crate::error::HttpError;
use crate::reply;
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::State;
use axum::response::{AppendHeaders, IntoResponse as _, Response};
use axum::routing::{get, post};
use http::header::{CONTENT_TYPE, SET_COOKIE};
use http::{HeaderMap, StatusCode};
use rswarm_control::rules::http::ui::CALLBACK_PATH;
use rswarm_proto::access_token::{BrowserToken, generate_secret, hash_secret};
use rswarm_proto::v1 as pb;
use serde::Deserialize;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tonic::Code;

/// Holds the state, the nonce's secret and the PKCE verifier of an OIDC login.
const OIDC_COOKIE: &str = "__Host-rswarm-oidc";
const OIDC_SECONDS: u32 = 10 * 60;
/// The session cookie's `Max-Age`, which is the maximum session lifetime. The managers enforce the actual expiry.
const SESSION_SECONDS: u32 = 12 * 3600;
const BODY_BYTES_MAX: usize = 16 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

type Shared = State<Arc<Sessions>>;

#[derive(Deserialize)]
#[serde(untagged)]
enum Credential {
    Token { token: String },
    Oidc { code: String, state: String },
}

pub(super) fn router() -> Router<Arc<Sessions>> {
    let file =
        |kind: &'static str, content: &'static str| get(async move || ([(CONTENT_TYPE, kind)], content));
    let page = file("text/html; charset=utf-8", include_str!("login.html"));
    Router::new()
        .route("/login", page.clone().post(log_in))
        .route(CALLBACK_PATH, page)
        .route("/login/page.css", file("text/css; charset=utf-8", include_str!("login.css")))
        .route("/login/page.js", file("text/javascript; charset=utf-8", include_str!("login.js")))
        .route("/login/oidc", get(describe_oidc).post(start_oidc))
        .route("/logout", post(log_out))
}

async fn describe_oidc(State(sessions): Shared, headers: HeaderMap) -> Result<Response, HttpError> {
    let info = sessions
        .client_for(&Browser::anonymous(&headers))
        .login
        .get_login_info(pb::GetLoginInfoRequest {})
        .await;
    Ok(reply::json(json!({ "issuer": info.map_err(public_error)?.into_inner().oidc_issuer }).to_string()))
}

async fn start_oidc(State(sessions): Shared, headers: HeaderMap) -> Result<Response, HttpError> {
    let state = generate_secret();
    let nonce_secret = generate_secret();
    let request = pb::StartOidcLoginRequest {
        csr_pem: nonce_secret.clone(),
        device: false,
        redirect_uri: own_origin(&headers) + CALLBACK_PATH,
        state: state.clone(),
    };
    let started = sessions.client_for(&Browser::anonymous(&headers)).login.start_oidc_login(request).await;
    let started = started.map_err(public_error)?.into_inner();
    let cookie = cookie(OIDC_COOKIE, &[state, nonce_secret, started.code_verifier].join("."), OIDC_SECONDS);
    Ok(([(SET_COOKIE, cookie)], reply::json(json!({ "url": started.url }).to_string())).into_response())
}

async fn log_in(State(sessions): Shared, headers: HeaderMap, body: Body) -> Result<Response, HttpError> {
    let body = tokio::time::timeout(BODY_TIMEOUT, to_bytes(body, BODY_BYTES_MAX)).await;
    let request = match body.ok().and_then(|body| serde_json::from_slice(&body.ok()?).ok()) {
        Some(Credential::Token { token }) => pb::LogInBrowserRequest { token, ..Default::default() },
        Some(Credential::Oidc { code, state }) => oidc_request(&headers, code, &state).ok_or_else(|| {
            HttpError::invalid("This sign-in has expired, or began in another browser. Try again.")
        })?,
        None => {
            return Err(HttpError::invalid(
                "expected a token or an authorization code, in at most 16 KiB of JSON",
            ));
        }
    };
    let secret = generate_secret();
    let request = pb::LogInBrowserRequest { secret_hash: hash_secret(&secret), ..request };
    let session = sessions.client_for(&Browser::anonymous(&headers)).login.log_in_browser(request).await;
    let account = session.map_err(public_error)?.into_inner().account;
    // End the previous session, so that other tabs do not keep its streams. If this fails, that session still expires
    // eventually.
    let _ = end_session(&sessions, &headers).await;
    Ok(set_session_cookie(&BrowserToken { secret: &secret, account: &account }.to_string(), SESSION_SECONDS))
}

fn oidc_request(
    headers: &HeaderMap,
    authorization_code: String,
    state: &str,
) -> Option<pb::LogInBrowserRequest> {
    let mut parts = cookie_values(headers, OIDC_COOKIE).next()?.split('.');
    parts.next().filter(|expected| constant_time_eq(expected, state))?;
    Some(pb::LogInBrowserRequest {
        authorization_code,
        nonce_secret: parts.next()?.into(),
        code_verifier: parts.next()?.into(),
        redirect_uri: own_origin(headers) + CALLBACK_PATH,
        ..Default::default()
    })
}

async fn log_out(State(sessions): Shared, headers: HeaderMap) -> Result<Response, HttpError> {
    end_session(&sessions, &headers).await.map(|()| set_session_cookie("", 0))
}

async fn end_session(sessions: &Sessions, headers: &HeaderMap) -> Result<(), HttpError> {
    let Ok(browser) = Browser::with_cookie(headers) else { return Ok(()) };
    match sessions.client_for(&browser).login.log_out(pb::LogOutRequest {}).await {
        Err(status) if status.code() != Code::Unauthenticated => Err(public_error(status)),
        _ => Ok(()),
    }
}

fn set_session_cookie(value: &str, seconds: u32) -> Response {
    let cookies = [cookie(SESSION_COOKIE, value, seconds), cookie(OIDC_COOKIE, "", 0)];
    (StatusCode::NO_CONTENT, AppendHeaders(cookies.map(|cookie| (SET_COOKIE, cookie)))).into_response()
}

fn cookie(name: &str, value: &str, seconds: u32) -> String {
    format!("{name}={value}; Path=/; Max-Age={seconds}; Secure; HttpOnly; SameSite=Strict")
}
