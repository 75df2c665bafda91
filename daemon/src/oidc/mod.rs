//! The OpenID Connect relying party: the authorization code flow with PKCE (RFC 7636) and the device flow (RFC 8628).
//! A login keeps no state here, so it survives a leader change. Its nonce is the hash of the client's CSR, so a stolen
//! code or ID token only yields a certificate for a key that the thief does not have.

mod id_token;
mod provider;

pub use provider::{Provider, parse_roots};

use anyhow::Context as _;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine as _};
use id_token::{IdToken, Nonce};
use provider::{endpoint, provider_error};
use ring::digest::{SHA256, digest};
use rswarm_base::authentication;
use rswarm_control::model::OidcClient;
use rswarm_control::rules::accounts::{LoginCredential, is_secure_url, oidc_user_name};
use rswarm_control::util::spelling::sanitize_for_display;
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
        let scope = self.scope(&metadata);
        let nonce = s256(&request.csr_pem);
        let challenge = s256(&code_verifier);
        let form = [
            ("scope", &*scope),
            ("nonce", &nonce),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ];
        let response = pb::StartOidcLoginResponse { code_verifier, ..Default::default() };
        if !request.device {
            // Native clients must use a loopback redirect URI (RFC 8252, section 7.3).
            if !is_loopback(&request.redirect_uri) && !is_for_ui {
                return Err(OidcError::Rejected("the redirect URI must be on the loopback interface".into()));
            }
            let mut url = endpoint(&metadata, "authorization_endpoint")?;
            url.query_pairs_mut().extend_pairs(form).extend_pairs([
                ("response_type", "code"),
                ("client_id", &self.browser_client(&request.redirect_uri).id),
                ("redirect_uri", &request.redirect_uri),
                ("state", &request.state),
            ]);
            return Ok(pb::StartOidcLoginResponse { url: url.into(), ..response });
        }
        let device = self.request_device_code(&metadata, &self.device_client(), &form).await?;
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
        let (client, nonce) = match &request.credential {
            Some(Credential::IdToken(token)) => {
                let claims = self.verify_id_token(token, &self.main_client(), Nonce::Required(&hash)).await?;
                return Ok(self.user_from_claims(&claims));
            }
            Some(Credential::AuthorizationCode(code)) => {
                form.extend([
                    ("grant_type", "authorization_code"),
                    ("code", code),
                    ("redirect_uri", &request.redirect_uri),
                ]);
                (self.browser_client(&request.redirect_uri), Nonce::Required(&hash))
            }
            Some(Credential::DeviceCode(code)) => {
                form.extend([
                    ("grant_type", "urn:ietf:params:oauth:grant-type:device_code"),
                    ("device_code", code),
                ]);
                (self.device_client(), Nonce::Optional(&hash))
            }
            Some(Credential::OneTimeToken(_)) | None => {
                return Err(OidcError::Rejected("no credential was sent".into()));
            }
        };

        let metadata = self.discover().await?;
        let tokens = self.request_tokens(&metadata, &client, &form).await?;
        let claims = match (tokens["id_token"].as_str(), tokens["error"].as_str(), nonce) {
            (Some(token), None, _) => {
                let claims = self.verify_id_token(token, &client, nonce).await?;
                self.add_groups(claims, &metadata, &tokens).await?
            }
            // RFC 8628 promises no ID token. The access token has come straight from the provider, for our own client.
            (None, None, Nonce::Optional(_)) => self.user_info(&metadata, &tokens).await?,
            (_, Some("authorization_pending"), _) => return Err(OidcError::Pending { slow_down: false }),
            (_, Some("slow_down"), _) => return Err(OidcError::Pending { slow_down: true }),
            _ => return Err(OidcError::Rejected(provider_error(&tokens))),
        };
        Ok(self.user_from_claims(&claims))
    }

    /// Takes the groups from the UserInfo endpoint if an ID token lacks them, as with providers that follow OpenID Connect
    /// Core, section 5.4.
    async fn add_groups(&self, claims: Value, metadata: &Value, tokens: &Value) -> Result<Value, OidcError> {
        if !self.groups_claim(&claims).is_null() || !metadata["userinfo_endpoint"].is_string() {
            return Ok(claims);
        }
        match self.user_info(metadata, tokens).await {
            Ok(info) if info["sub"] != claims["sub"] => {
                Err(OidcError::Rejected("the UserInfo response is about another user".into()))
            }
            Ok(Value::Object(info)) => {
                let own = claims.as_object().cloned().unwrap_or_default();
                Ok(Value::Object(own.into_iter().chain(info).collect()))
            }
            Ok(_) => Ok(claims),
            Err(error) => {
                tracing::warn!("cannot read a user's groups: {error:#}");
                Ok(claims)
            }
        }
    }

    async fn user_info(&self, metadata: &Value, tokens: &Value) -> anyhow::Result<Value> {
        let token =
            tokens["access_token"].as_str().context("the OIDC provider has returned no access token")?;
        let info = self.get_json(endpoint(metadata, "userinfo_endpoint")?.as_str(), Some(token)).await?;
        anyhow::ensure!(id_token::has_subject(&info), "the UserInfo response has no valid subject");
        Ok(info)
    }

    async fn verify_id_token(
        &self,
        text: &str,
        client: &OidcClient,
        nonce: Nonce<'_>,
    ) -> Result<Value, OidcError> {
        let invalid = |reason: &str| OidcError::Rejected(format!("the ID token {reason}"));
        let token = IdToken::decode(text).map_err(invalid)?;
        let keys = self.signing_keys(|keys| token.check_signature(keys).is_ok()).await?;
        token
            .into_verified_claims(&keys, &self.settings.issuer, &client.id, nonce, authentication::now())
            .map_err(invalid)
    }

    fn main_client(&self) -> OidcClient {
        OidcClient { id: self.settings.client_id.clone(), secret: self.settings.client_secret.clone() }
    }

    fn device_client(&self) -> OidcClient {
        self.settings.device_client.clone().unwrap_or_else(|| self.main_client())
    }

    fn browser_client(&self, redirect_uri: &str) -> OidcClient {
        self.settings
            .ui_client
            .clone()
            .filter(|_| !is_loopback(redirect_uri))
            .unwrap_or_else(|| self.main_client())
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
            // Entra ID replaces more than 200 groups with a distributed claim (OpenID Connect Core, section 5.6.2).
            omits_groups: !self.groups_claim(&claims["_claim_names"]).is_null(),
        };
        (oidc_user_name(claims["sub"].as_str().unwrap_or_default()), credential)
    }
}

fn is_loopback(redirect_uri: &str) -> bool {
    redirect_uri.starts_with("http://") && is_secure_url(redirect_uri)
}

/// The value itself if it is a string, or the strings in an array.
fn strings(value: &Value) -> impl Iterator<Item = &str> {
    value.as_array().into_iter().flatten().chain([value]).filter_map(Value::as_str)
}
