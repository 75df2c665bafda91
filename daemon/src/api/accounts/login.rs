//! Exchanges one-time tokens and OIDC credentials for certificates. Anonymous clients can make these calls.

use super::super::control::{Control, rejected, request_id};
use super::changes::submit_action;
use crate::oidc::{self, OidcError, Provider};
use pb::log_in_request::Credential;
use rswarm_base::audit_queue;
use rswarm_base::authentication::certificates::{self, UserSubject};
use rswarm_base::authentication::rate_limit::RateLimiter;
use rswarm_base::authentication::{self, now};
use rswarm_base::rpc::Reply;
use rswarm_control::model::{AccountKind, AuditRecord, Identity, IdentityKind, LoginSession};
use rswarm_control::rules::accounts::{self, AccountAction, AccountOperation, Login, LoginCredential};
use rswarm_control::rules::http::ui;
use rswarm_control::{State, WallTime, rules::audit};
use rswarm_proto::access_token::{AccessToken, TokenKind};
use rswarm_proto::secret::random_bytes;
use rswarm_proto::v1 as pb;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::{Code, Request, Response, Status};

const CSR_BYTES_MAX: usize = 8 << 10;

/// The per-address rate limit for OIDC login calls, each of which may cause requests to the provider. A device login
/// makes twelve calls per minute.
static OIDC_RATE_LIMITER: RateLimiter = RateLimiter::per_minute(300);

#[tonic::async_trait]
impl pb::login_server::Login for Control {
    async fn get_login_info(&self, _: Request<pb::GetLoginInfoRequest>) -> Reply<pb::LoginInfo> {
        let state = self.unrestricted_state()?;
        let cluster = certificates::cluster_of(&state)?;
        Ok(Response::new(pb::LoginInfo {
            cluster_id: cluster.id.to_string(),
            cluster_name: cluster.name.clone(),
            ca_pem: cluster.ca_cert_pem.clone(),
            oidc_issuer: state.oidc_settings().map(|oidc| oidc.issuer.clone()).unwrap_or_default(),
            oidc_redirect_uri: state
                .oidc_settings()
                .map(|oidc| oidc.redirect_uri.clone())
                .unwrap_or_default(),
        }))
    }

    async fn start_oidc_login(
        &self,
        request: Request<pb::StartOidcLoginRequest>,
    ) -> Reply<pb::StartOidcLoginResponse> {
        let is_for_ui = ui::is_callback(&*self.unrestricted_state()?, &request.get_ref().redirect_uri);
        let started = self.oidc_provider().await?.start_login(request.get_ref(), is_for_ui).await;
        started.map(Response::new).map_err(|error| self.oidc_failure(error))
    }

    async fn log_in(&self, request: Request<pb::LogInRequest>) -> Reply<pb::LogInResponse> {
        let request = request.into_inner();
        // Check the CSR first, so that an invalid one does not consume the single-use credential.
        check_csr(&request.csr_pem)?;
        let (user, credential) = if let Some(Credential::OneTimeToken(text)) = &request.credential {
            let token = text.parse::<AccessToken>().ok().filter(|token| token.kind == TokenKind::OneTime);
            let token = token
                .ok_or_else(|| self.login_failure("", "expected a one-time token from `rswarm user add`"))?;
            let secret_hash = token.secret_hash();
            let ca_hash = certificates::ca_hash(&*self.unrestricted_state()?)?;
            (token.name, LoginCredential::OneTimeToken { secret_hash, ca_hash })
        } else {
            match self.oidc_provider().await?.finish_login(&request).await {
                Err(OidcError::Pending { slow_down }) => {
                    return Ok(Response::new(pb::LogInResponse { certificate: None, slow_down }));
                }
                result => result.map_err(|error| self.oidc_failure(error))?,
            }
        };
        match self.begin_session(&user, credential, request).await {
            Err(status) if status.code() == Code::PermissionDenied => {
                Err(self.login_failure(&user, status.message()))
            }
            result => Ok(Response::new(pb::LogInResponse { certificate: Some(result?), slow_down: false })),
        }
    }

    async fn log_in_browser(&self, request: Request<pb::LogInBrowserRequest>) -> Reply<pb::BrowserSession> {
        self.begin_browser_session(request.into_inner()).await.map(Response::new)
    }

    async fn renew_login(&self, request: Request<pb::RenewLoginRequest>) -> Reply<pb::UserCertificate> {
        let user = self.logged_in_user()?;
        let csr_pem = &request.get_ref().csr_pem;
        check_csr(csr_pem)?;
        let state = self.cluster()?.unrestricted().read_linearizable().await?;
        accounts::resolve(&state, user, now()).map_err(Status::unauthenticated)?;
        let certificate = issue_user_certificate(&state, &user.name, csr_pem, |it| {
            it.id == user.generation && !it.is_browser()
        })?;
        audit_queue::push(audit::record(user, "auth.renew", "", &user.name));
        Ok(Response::new(certificate))
    }

    async fn log_out(&self, request: Request<pb::LogOutRequest>) -> Reply<pb::LogOutResponse> {
        if self.caller().identity.front_end != authentication::UI_FRONT_END {
            self.logged_in_user()?;
        }
        self.change_accounts(request_id(&request)?, AccountOperation::LogOut, false).await?;
        Ok(Response::new(pb::LogOutResponse {}))
    }
}

impl Control {
    async fn begin_session(
        &self,
        user: &str,
        credential: LoginCredential,
        request: pb::LogInRequest,
    ) -> Result<pb::UserCertificate, Status> {
        let client = &self.caller().identity;
        let csr_hash = oidc::s256(&request.csr_pem);
        let detail = match &credential {
            LoginCredential::OneTimeToken { .. } => "one-time token".to_owned(),
            LoginCredential::Oidc { display_name, .. } => format!("OIDC {}", display_name.escape_debug()),
        };
        let login = Login {
            user: user.to_owned(),
            credential,
            session_id: u64::from_le_bytes(random_bytes()),
            csr_hash: csr_hash.clone(),
            ttl: request.ttl_ms.map(Duration::from_millis),
            home_namespace: request.home_namespace,
            server_ip: request.server_host.trim_matches(['[', ']']).parse().ok(),
        };
        let action = AccountAction::new(AccountOperation::LogIn(login), client, now());
        // Validate the login before queuing it, so that invalid logins cannot delay other account changes.
        accounts::admit(&*self.unrestricted_state()?, &action).map_err(rejected)?;
        let state = submit_action(self.manager()?.cluster(), None, action).await?;
        let certificate =
            issue_user_certificate(&state, user, &request.csr_pem, |it| it.csr_hash == csr_hash)?;
        let identity = authentication::with_origin(Identity::new(IdentityKind::User, user), client);
        audit_queue::push(AuditRecord { detail, ..audit::record(&identity, "auth.login", "", user) });
        Ok(certificate)
    }

    fn logged_in_user(&self) -> Result<&Identity, Status> {
        let user = Some(&self.caller().identity).filter(|identity| identity.kind == IdentityKind::User);
        user.ok_or_else(|| {
            Status::failed_precondition("this call needs a certificate from `rswarm auth login`")
        })
    }

    pub(super) async fn oidc_provider(&self) -> Result<Arc<Provider>, Status> {
        let state = self.unrestricted_state()?;
        let address = &self.caller().identity.address;
        let settings = state.oidc_settings().ok_or_else(|| {
            Status::failed_precondition(
                "the cluster has no OIDC provider; log in with a token from `rswarm user add`",
            )
        })?;
        if !OIDC_RATE_LIMITER.try_acquire(address, Instant::now()) {
            return Err(Status::resource_exhausted(format!(
                "too many OIDC requests from {address}; try again in a minute"
            )));
        }
        Provider::shared(settings).await.map_err(|error| self.oidc_failure(error.into()))
    }

    pub(super) fn oidc_failure(&self, error: OidcError) -> Status {
        match error {
            OidcError::Rejected(why) => self.login_failure("", &why),
            // Avoid `Unavailable`, which would make the client retry and report a cluster problem instead of an OIDC
            // provider problem.
            error => Status::failed_precondition(error.to_string()),
        }
    }

    pub(super) fn login_failure(&self, user: &str, reason: &str) -> Status {
        authentication::reject(&self.caller().identity, "auth.login", user, reason)
    }
}

fn check_csr(pem: &str) -> Result<(), Status> {
    if pem.len() <= CSR_BYTES_MAX && rcgen::CertificateSigningRequestParams::from_pem(pem).is_ok() {
        return Ok(());
    }
    Err(Status::invalid_argument("csr_pem: expected a signed certificate request of at most 8 KiB"))
}

fn issue_user_certificate(
    state: &State,
    name: &str,
    csr_pem: &str,
    is_session: impl Fn(&LoginSession) -> bool,
) -> Result<pb::UserCertificate, Status> {
    let cluster = certificates::cluster_of(state)?;
    let user = state.account(&AccountKind::User.key(name));
    let session = user.and_then(|user| user.sessions.iter().find(|session| is_session(session)));
    let session = session.ok_or_else(|| Status::unauthenticated("the login was revoked"))?;
    // Round down to whole seconds, the resolution of X.509 validity times.
    let [expires_at, renewable_until] =
        [now().after(session.ttl).min(session.expires_at), session.expires_at]
            .map(|at| WallTime(at.0 / 1000 * 1000));
    let subject = UserSubject { name: name.to_owned(), session_id: session.id, expires_at };
    let cert_pem =
        certificates::sign_user(&certificates::root_of(cluster), &cluster.id.to_string(), csr_pem, &subject);
    Ok(pb::UserCertificate {
        user: subject.name,
        cert_pem: cert_pem.map_err(|error| Status::internal(format!("{error:#}")))?,
        ca_pem: cluster.ca_cert_pem.clone(),
        expires_at_ms: expires_at.0,
        renewable_until_ms: renewable_until.0,
        home_namespace: accounts::user_identity(state, name, session.id, expires_at).home_namespace,
    })
}
