//! Exchanges credentials for browser sessions, and registers login links.

use super::super::control::{Control, rejected};
use super::changes::submit_action;
use rswarm_base::authentication::{self, bind_to_root, certificates, now};
use rswarm_base::{audit_queue, clock, host_certificates};
use rswarm_control::model::AccountKind::{Token, User};
use rswarm_control::model::AuditRecord;
use rswarm_control::report::route_status::{RouteInspector, RouteProblem};
use rswarm_control::rules::accounts::{
    self, AccountAction, AccountOperation, BrowserCredential, BrowserLogin, LoginCredential, NewSession,
};
use rswarm_control::rules::certificates::select_issuer;
use rswarm_control::rules::http::ui;
use rswarm_control::{State, rules::audit};
use rswarm_proto::access_token::{AccessToken, BrowserToken, TokenKind, hash_secret};
use rswarm_proto::secret::random_bytes;
use rswarm_proto::v1 as pb;
use tonic::{Code, Status};

const HASH_CHARS: usize = 64;

impl Control {
    pub(super) async fn begin_browser_session(
        &self,
        request: pb::LogInBrowserRequest,
    ) -> Result<pb::BrowserSession, Status> {
        let client = &self.caller().identity;
        let state = self.unrestricted_state()?;
        let mut session = new_session(&state, &request.secret_hash)?;
        let (account, credential, method) = match request.token.trim() {
            "" => self.redeem_authorization_code(&state, &request).await?,
            token => self.parse_login_token(&state, token)?,
        };
        session.account.clone_from(&account);
        let hash = session.secret_hash.clone();
        let login = AccountOperation::LogInBrowser(BrowserLogin { session, credential });
        let action = AccountAction::new(login, client, now());
        let failure = |status: Status| match status.code() {
            Code::PermissionDenied => self.login_failure(&account, status.message()),
            _ => status,
        };
        // Validate the login before queuing it, so that invalid logins cannot delay other account changes.
        accounts::admit(&state, &action).map_err(rejected).map_err(failure)?;
        let state = submit_action(self.manager()?.cluster(), None, action).await.map_err(failure)?;
        let identity = accounts::browser_identity(&state, &account, &hash);
        let identity = identity.ok_or_else(|| Status::unauthenticated("the login was revoked"))?;
        let identity = authentication::with_origin(identity, client);
        audit_queue::push(AuditRecord {
            detail: method.into(),
            ..audit::record(&identity, "auth.login", "", &identity.name)
        });
        Ok(pb::BrowserSession { account, ui_host: ui::host(&state).unwrap_or_default().into() })
    }

    pub(super) async fn register_link(
        &self,
        request: pb::CreateLoginLinkRequest,
    ) -> Result<pb::BrowserSession, Status> {
        let session = new_session(&*self.unrestricted_state()?, &request.secret_hash)?;
        let account = match request.user.as_str() {
            "" => accounts::account_key(&self.caller().identity).ok_or_else(|| {
                Status::failed_precondition(
                    "cannot create a login link: this connection has no user\nhelp: add --user NAME; `rswarm user add` creates a user",
                )
            })?,
            name => User.key(name),
        };
        let session = NewSession { account: account.clone(), ..session };
        let ttl = request.ttl_ms.map(std::time::Duration::from_millis);
        let state = self.change_accounts(None, AccountOperation::CreateLink { session, ttl }, false).await?;
        Ok(pb::BrowserSession { account, ui_host: ui::host(&state).unwrap_or_default().into() })
    }

    fn parse_login_token(&self, state: &State, text: &str) -> Result<LoginClaim, Status> {
        if let Some(link) = BrowserToken::parse(text) {
            let secret_hash = bind_to_root(state, &hash_secret(link.secret))?;
            return Ok((link.account.into(), BrowserCredential::Link { secret_hash }, "link"));
        }
        let token =
            text.parse::<AccessToken>().map_err(|error| self.login_failure("", &error.to_string()))?;
        let secret_hash = token.secret_hash();
        let ca_hash = certificates::ca_hash(state)?;
        Ok(match token.kind {
            TokenKind::Api => {
                (Token.key(&token.name), BrowserCredential::ApiToken { secret_hash, ca_hash }, "API token")
            }
            TokenKind::OneTime => {
                let credential = LoginCredential::OneTimeToken { secret_hash, ca_hash };
                (User.key(&token.name), BrowserCredential::User(credential), "one-time token")
            }
        })
    }

    async fn redeem_authorization_code(
        &self,
        state: &State,
        request: &pb::LogInBrowserRequest,
    ) -> Result<LoginClaim, Status> {
        // Require an alphanumeric nonce secret. A CSR never is, so an authorization code that is bound to a client's
        // CSR cannot be exchanged for a session cookie.
        if !request.nonce_secret.bytes().all(|b| b.is_ascii_alphanumeric())
            || !ui::is_callback(state, &request.redirect_uri)
        {
            return Err(Status::invalid_argument(
                "expected a token, or an OIDC login started from the web UI",
            ));
        }
        let request = pb::LogInRequest {
            csr_pem: request.nonce_secret.clone(),
            credential: Some(pb::log_in_request::Credential::AuthorizationCode(
                request.authorization_code.clone(),
            )),
            code_verifier: request.code_verifier.clone(),
            redirect_uri: request.redirect_uri.clone(),
            ..Default::default()
        };
        let verified = self.oidc_provider().await?.finish_login(&request).await;
        let (user, credential) = verified.map_err(|error| self.oidc_failure(error))?;
        Ok((User.key(&user), BrowserCredential::User(credential), "OIDC"))
    }
}

/// The key of an account, a credential for it, and the credential's name in the audit log.
type LoginClaim = (String, BrowserCredential, &'static str);

/// Returns a warning if browsers cannot open the web UI. A missing certificate that the cluster will obtain
/// automatically causes no warning.
pub(super) fn unreachable_ui_warning(state: &State) -> Option<String> {
    let host = ui::host(state)?;
    let settings = &state.cluster()?.settings;
    let (usable, _) = host_certificates::load_all(state);
    match RouteInspector::new(state, settings, &[], &usable, clock::now()).web_ui()?.1? {
        RouteProblem::Certificate(_) if select_issuer(state, settings, host).is_ok() => None,
        problem => Some(format!("the web UI does not work yet: {problem}")),
    }
}

/// Creates a browser session with an empty `account`, which the caller fills in.
fn new_session(state: &State, secret_hash: &str) -> Result<NewSession, Status> {
    if secret_hash.len() != HASH_CHARS {
        return Err(Status::invalid_argument("secret_hash: expected a SHA-256 in hexadecimal"));
    }
    Ok(NewSession {
        account: String::new(),
        id: u64::from_le_bytes(random_bytes()),
        secret_hash: bind_to_root(state, secret_hash)?,
    })
}
