//! The OpenID Connect relying party: the authorization code flow with PKCE (RFC 7636) and the device flow (RFC 8628).
//! A login keeps no state here, so it survives a leader change. Its nonce is the hash of the client's CSR, so a stolen
//! code or ID token only yields a certificate for a key that the thief does not have.

mod id_token;
mod provider;

pub use provider::{Provider, parse_roots};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine as _};
use id_token::{IdToken, Nonce};
use provider::{endpoint, provider_error};
use ring::digest::{SHA256, digest};
use rswarm_base::authentication;
use rswarm_control::accounts::{LoginCredential, is_secure_url, oidc_user_name};
use rswarm_control::spelling::sanitize_for_display;
use rswarm_proto::secret::random_bytes;
use rswarm_proto::v1 as pb;
use serde_json::Value;

/// Why a login has not succeeded.
#[derive(Debug, thiserror::Error)]
pub enum OidcError {
    /// The credential is not valid.
    #[error("{0}")]
    Rejected(String),
    /// The provider is unreachable or misconfigured.
    #[error("{0:#}")]
    Provider(#[from] anyhow::Error),
    #[error("the login awaits approval")]
    Pending { slow_down: bool },
}

/// A user's name, and the issuer, display name and groups that the OIDC provider has asserted.
pub type VerifiedUser = (String, LoginCredential);

/// Returns the base64url-encoded SHA-256 hash of `text`, for nonces and PKCE challenges.
pub fn s256(text: &str) -> String {
    BASE64.encode(digest(&SHA256, text.as_bytes()))
}

impl Provider {
    /// Starts an authorization code or device login. `is_for_ui` means that the redirect URI belongs to the web UI, and
    /// so need not be a loopback address.
    pub async fn start_login(
        &self,
        request: &pb::StartOidcLoginRequest,
        is_for_ui: bool,
    ) -> Result<pb::StartOidcLoginResponse, OidcError> {
        let metadata = self.discover().await?;
        let code_verifier = BASE64.encode(random_bytes::<32>());
        let (scope, nonce, challenge) = (self.scope(&metadata), s256(&request.csr_pem), s256(&code_verifier));
        let form = [
            ("scope", &*scope),
            ("nonce", &nonce),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ];
        let response = pb::StartOidcLoginResponse { code_verifier, ..Default::default() };
        if !request.device {
            // Native clients must use a loopback redirect URI (RFC 8252, section 7.3).
            let is_loopback =
                request.redirect_uri.starts_with("http://") && is_secure_url(&request.redirect_uri);
            if !is_loopback && !is_for_ui {
                return Err(OidcError::Rejected("the redirect URI must be on the loopback interface".into()));
            }
            let mut url = endpoint(&metadata, "authorization_endpoint")?;
            url.query_pairs_mut().extend_pairs(form).extend_pairs([
                ("response_type", "code"),
                ("client_id", &self.settings.client_id),
                ("redirect_uri", &request.redirect_uri),
                ("state", &request.state),
            ]);
            return Ok(pb::StartOidcLoginResponse { url: url.into(), ..response });
        }
        let device = self.post_form(&metadata, "device_authorization_endpoint", &form).await?;
        let (Some(device_code), Some(user_code)) =
            (device["device_code"].as_str(), device["user_code"].as_str())
        else {
            return Err(anyhow::anyhow!(provider_error(&device)).into());
        };
        // Google uses the nonstandard key `verification_url` instead of `verification_uri`.
        let key =
            ["verification_uri_complete", "verification_url"].into_iter().find(|key| device[key].is_string());
        let seconds =
            |key: &str, default| device[key].as_u64().map_or(default, |it| it.clamp(1, 3600) as u32);
        Ok(pb::StartOidcLoginResponse {
            url: endpoint(&device, key.unwrap_or("verification_uri"))?.into(),
            device_code: device_code.into(),
            user_code: sanitize_for_display(user_code),
            interval_seconds: seconds("interval", 5),
            expires_in_seconds: seconds("expires_in", 600),
            ..response
        })
    }

    /// Completes a login by redeeming the request's authorization or device code, or by verifying its ID token.
    pub async fn finish_login(&self, request: &pb::LogInRequest) -> Result<VerifiedUser, OidcError> {
        use pb::log_in_request::Credential;
        let hash = s256(&request.csr_pem);
        let mut form = vec![("code_verifier", request.code_verifier.as_str())];
        let nonce = match &request.credential {
            Some(Credential::IdToken(token)) => {
                return Ok(self.user_from_claims(&self.verify_id_token(token, Nonce::Required(&hash)).await?));
            }
            Some(Credential::AuthorizationCode(code)) => {
                form.extend([
                    ("grant_type", "authorization_code"),
                    ("code", code),
                    ("redirect_uri", &request.redirect_uri),
                ]);
                Nonce::Required(&hash)
            }
            Some(Credential::DeviceCode(code)) => {
                form.extend([
                    ("grant_type", "urn:ietf:params:oauth:grant-type:device_code"),
                    ("device_code", code),
                ]);
                Nonce::Optional(&hash)
            }
            Some(Credential::OneTimeToken(_)) | None => {
                return Err(OidcError::Rejected("no credential was sent".into()));
            }
        };
        let metadata = self.discover().await?;
        let tokens = self.post_form(&metadata, "token_endpoint", &form).await?;
        let mut claims = match (tokens["id_token"].as_str(), tokens["error"].as_str()) {
            (Some(token), None) => self.verify_id_token(token, nonce).await?,
            (_, Some("authorization_pending")) => return Err(OidcError::Pending { slow_down: false }),
            (_, Some("slow_down")) => return Err(OidcError::Pending { slow_down: true }),
            _ => return Err(OidcError::Rejected(provider_error(&tokens))),
        };
        // Fetch the groups from the UserInfo endpoint, because providers that follow OpenID Connect Core, section 5.4,
        // omit scope claims from the ID token.
        if self.groups_claim(&claims).is_null()
            && metadata["userinfo_endpoint"].is_string()
            && let Some(token) = tokens["access_token"].as_str()
        {
            match self.get_json(endpoint(&metadata, "userinfo_endpoint")?.as_str(), Some(token)).await {
                Ok(info) if info["sub"] == claims["sub"] => claims = info,
                Ok(_) => {
                    return Err(OidcError::Rejected("the UserInfo response is about another user".into()));
                }
                Err(error) => tracing::warn!("cannot read a user's groups: {error:#}"),
            }
        }
        Ok(self.user_from_claims(&claims))
    }

    async fn verify_id_token(&self, text: &str, nonce: Nonce<'_>) -> Result<Value, OidcError> {
        let invalid = |reason: &str| OidcError::Rejected(format!("the ID token {reason}"));
        let token = IdToken::decode(text).map_err(invalid)?;
        let keys = self.signing_keys(|keys| token.check_signature(keys).is_ok()).await?;
        token.into_verified_claims(&keys, &self.settings, nonce, authentication::now()).map_err(invalid)
    }

    fn scope(&self, metadata: &Value) -> String {
        let mut scopes = vec!["openid"];
        scopes.extend(self.settings.scopes.iter().map(String::as_str).filter(|scope| *scope != "openid"));
        if self.settings.scopes.is_empty() {
            scopes.extend(
                strings(&metadata["scopes_supported"])
                    .filter(|it| matches!(*it, "profile" | "email" | "groups")),
            );
        }
        scopes.join(" ")
    }

    /// Returns the claim that lists the user's groups. The configured name is tried as a top-level key first, and then
    /// as a dotted path.
    fn groups_claim<'a>(&self, claims: &'a Value) -> &'a Value {
        let name = if self.settings.groups_claim.is_empty() { "groups" } else { &self.settings.groups_claim };
        claims.get(name).unwrap_or_else(|| name.split('.').fold(claims, |value, key| &value[key]))
    }

    fn user_from_claims(&self, claims: &Value) -> VerifiedUser {
        let display_name =
            ["email", "preferred_username", "name"].into_iter().find_map(|key| claims[key].as_str());
        let credential = LoginCredential::Oidc {
            issuer: self.settings.issuer.clone(),
            display_name: display_name.unwrap_or_default().into(),
            groups: strings(self.groups_claim(claims)).map(Into::into).collect(),
        };
        (oidc_user_name(claims["sub"].as_str().unwrap_or_default()), credential)
    }
}

/// The value itself if it is a string, or the strings in an array.
fn strings(value: &Value) -> impl Iterator<Item = &str> {
    value.as_array().into_iter().flatten().chain([value]).filter_map(Value::as_str)
}
