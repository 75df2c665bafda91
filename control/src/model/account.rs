//! Users, groups and API tokens.

use super::{Grant, SecretString};
use crate::time::WallTime;
use std::time::Duration;

/// The name prefix of OIDC users. Local user names never contain a colon.
pub const OIDC_USER_PREFIX: &str = "oidc:";

named_enum! {
    /// The kind of principal that an account represents.
    AccountKind {
        /// A person, who logs in.
        User = "user",
        /// An OIDC group. Its account exists only while the group has grants.
        Group = "group",
        /// An API token.
        Token = "token",
    }
}

impl AccountKind {
    /// The key of the account with this name.
    pub fn key(self, name: &str) -> String {
        [self.word(), name].join(":")
    }
}

declare! {
    /// A user, group or API token, with its grants.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct Account [level 7] [wire Account] {
        /// `user:NAME`, `group:NAME` or `token:NAME`.
        pub key: String,
        /// Index of the log entry that last changed the account.
        pub version: u64,
        /// Per namespace, at most one native and one bound grant, sorted. An API token has exactly one.
        pub grants: Vec<Grant>,
        /// When the account was created.
        pub created_at: WallTime [wire created_at_ms],
        /// Who created the account, for display.
        pub created_by: String,
        /// The account key of the user or token that created this API token, if any. The token is valid only while its
        /// creator is.
        pub parent: String,
        /// Whether the user is disabled.
        pub disabled: bool,
        /// The API token, or the user's unused one-time token.
        pub token: Option<HashedToken>,
        /// The user's OIDC issuer; empty for a local user.
        pub issuer: String,
        /// The user's display name from the OIDC provider. It is never used for identification.
        pub display_name: String,
        /// When the user last logged in.
        pub last_login_at: Option<WallTime> [wire last_login_at_ms],
        /// The login sessions, oldest first. A certificate or cookie is valid only while its session is in this list.
        pub sessions: Vec<LoginSession>,
    }
}

impl Account {
    /// The account's name: its key without the `user:`, `group:` or `token:` prefix.
    pub fn name(&self) -> &str {
        self.key.split_once(':').map_or("", |(_, name)| name)
    }

    /// Whether the account is of this kind.
    pub fn is(&self, kind: AccountKind) -> bool {
        self.key.starts_with(kind.word())
    }

    /// The session with this ID.
    pub fn session(&self, id: u64) -> Option<&LoginSession> {
        self.sessions.iter().find(|session| session.id == id)
    }
}

declare! {
    /// The stored form of a token, which holds only a hash of the secret.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct HashedToken [level 7] [wire HashedToken] {
        /// A random number, which becomes [`Identity::generation`](super::Identity::generation).
        pub id: u64,
        /// The SHA-256 of the token's secret.
        pub secret_hash: String,
        /// The hash of the root certificate that the token pins.
        pub ca_hash: String,
        /// When the token expires.
        pub expires_at: Option<WallTime> [wire expires_at_ms],
    }
}

impl HashedToken {
    /// Whether the token has expired.
    pub fn has_expired(&self, now: WallTime) -> bool {
        self.expires_at.is_some_and(|at| at <= now)
    }
}

declare! {
    /// One login of a user, or of a browser with an API token.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct LoginSession [level 7] [wire LoginSession] {
        /// A random number in the session's certificates, which becomes
        /// [`Identity::generation`](super::Identity::generation).
        pub id: u64,
        /// The hash of the first CSR, which identifies a retried login.
        pub csr_hash: String,
        /// No certificate of the session is valid after this time.
        pub expires_at: WallTime [wire expires_at_ms],
        /// The lifetime of each certificate.
        pub ttl: Duration [wire ttl_ns],
        /// The groups in the ID token.
        pub groups: Vec<String>,
        /// The namespace that the user chose for calls that select none; may be empty.
        pub home_namespace: String,
        /// The IP address that the client connected to; empty if it used a hostname.
        pub server_ip: String,
        /// The hash of the secret in a browser's cookie or login link; empty for a session with certificates.
        pub secret_hash: String,
        /// Set while the session is a login link, which a browser can redeem until this time.
        pub link_expires_at: Option<WallTime> [wire link_expires_at_ms],
    }
}

impl LoginSession {
    /// Whether the session is for the web UI.
    pub fn is_browser(&self) -> bool {
        !self.secret_hash.is_empty()
    }
}

declare! {
    /// How clients on other machines connect and log in.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct AccessSettings [level 7] [wire AccessSettings, unless default] {
        /// The address on which each manager serves the API, unless its own configuration has one; empty for none.
        pub api_addr: String,
        /// Whether all environment values are hidden from workers and from services with the viewer role.
        pub strict_env: bool,
        /// More IP addresses for the API's server certificates, such as that of a load balancer.
        pub api_public_ips: Vec<String>,
        /// The OIDC provider, if there is one.
        pub oidc: Option<Box<OidcSettings>>,
        /// The hostname at which gateways serve the web UI; empty for none.
        pub ui_host: String,
    }
}

declare! {
    /// An OpenID Connect provider, and the cluster's registration there.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct OidcSettings [level 7] [wire OidcSettings] {
        /// The issuer's URL, exactly as in its ID tokens.
        pub issuer: String,
        /// The client ID, which is the audience of ID tokens.
        pub client_id: String,
        /// Empty for a public client.
        pub client_secret: SecretString,
        /// CA certificates that are trusted for the provider, in addition to the system's.
        pub ca_pem: String,
        /// The claim that lists a user's groups; empty for `groups`.
        pub groups_claim: String,
        /// The scopes to request besides `openid`; empty for the defaults.
        pub scopes: Vec<String>,
        /// The client for device logins, if they need their own.
        pub device_client: Option<OidcClient> [level 8],
        /// The client for the web UI, if it needs its own.
        pub ui_client: Option<OidcClient> [level 8],
        /// The device authorization endpoint; empty to discover it.
        pub device_endpoint: String [level 8],
        /// The redirect URI of the CLI; empty for `http://127.0.0.1/callback`. Without a port, any free one is used.
        pub redirect_uri: String [level 8],
    }
}

declare! {
    /// A client that is registered at an OIDC provider.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct OidcClient [level 8] [wire OidcClient] {
        /// The client ID, which is the audience of ID tokens.
        pub id: String,
        /// Empty for a public client.
        pub secret: SecretString,
    }
}
