//! How well-known OIDC providers differ, for the mock. `owner/repo#N` is the GitHub issue that shows a behavior.

use serde_json::{Value, json};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Profile {
    #[default]
    Standard,
    Google,
    Entra,
    /// Entra ID, for a user in more than 200 groups.
    EntraOverage,
    Okta,
    GitLab,
    Keycloak,
    Authentik,
}

impl Profile {
    /// Entra ID rejects a secret from a native client (error AADSTS700025).
    pub fn has_public_client(self) -> bool {
        matches!(self, Self::Entra | Self::EntraOverage | Self::Keycloak)
    }

    /// "Cannot supply multiple client credentials" (ueberauth/oauth2#175).
    pub fn rejects_repeated_client_id(self) -> bool {
        self == Self::Okta
    }

    /// As in the device requests of Google's "OAuth 2.0 for TV and Limited-Input Device Applications", and of authentik's
    /// "Device code flow".
    pub fn needs_client_id_in_form(self) -> bool {
        matches!(self, Self::Google | Self::Authentik)
    }

    /// Google's device flow needs a client of its own type (its page on limited-input devices).
    pub fn client_for(self, redirect_uri: Option<&str>) -> &'static str {
        match (self, redirect_uri) {
            (Self::Google, None) => "device",
            (Self::Google, Some(uri)) if uri.starts_with("https://") => "ui",
            _ => "rswarm",
        }
    }

    pub fn allows_redirect(self, uri: &str) -> bool {
        match self {
            // Its portal takes `http` only with this host (MicrosoftDocs/entra-docs, `docs/identity-platform/reply-url.md`).
            Self::Entra | Self::EntraOverage => uri.starts_with("http://localhost:"),
            // Assumed to compare the port too, as RFC 6749, 3.1.2.3, does.
            Self::Okta => uri == "http://127.0.0.1:8250/callback",
            _ => uri.starts_with("http://127.0.0.1:") || uri.starts_with("https://"),
        }
    }

    /// int128/kubelogin#1584
    pub fn announces_device_endpoint(self) -> bool {
        self != Self::GitLab
    }

    /// RFC 8628 does not require one. Whether GitLab sends one is unconfirmed, so the mock does not.
    pub fn has_id_token_for_devices(self) -> bool {
        self != Self::GitLab
    }

    /// Google's page on limited-input devices predates RFC 8628.
    pub fn verification_key(self) -> &'static str {
        if self == Self::Google { "verification_url" } else { "verification_uri" }
    }

    /// The claims that differ from those of a standard ID token.
    pub fn claims(self) -> Value {
        match self {
            // It has no groups, but names a Workspace's domain (Google's "OpenID Connect").
            Self::Google => json!({"groups": null, "hd": "example.org"}),
            // "Configure group claims for applications" on learn.microsoft.com.
            Self::EntraOverage => json!({"groups": null, "_claim_names": {"groups": "src1"}}),
            // Inherited groups are only in UserInfo ("GitLab as OpenID Connect identity provider").
            Self::GitLab => json!({"groups": null, "groups_direct": []}),
            // Its `GroupMembershipMapper` sends full paths by default (keycloak/keycloak).
            Self::Keycloak => json!({"groups": ["/dev"]}),
            _ => json!({}),
        }
    }

    pub fn user_info(self) -> Value {
        if self == Self::GitLab { json!({"sub": "ann", "groups": ["dev"]}) } else { json!({"sub": "ann"}) }
    }
}
