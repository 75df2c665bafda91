//! Quirks of well-known registries that deviate from the protocol.

/// The quirks of a registry; none by default.
#[derive(Clone, Debug, Default)]
pub struct Quirks {
    /// A request that starts an upload must have a `Content-Length`, as in Google's registry.
    pub wants_length: bool,
    /// Challenges always name the scope `repository:user/image:pull`, as in GitHub's registry. A valid token is issued
    /// only for the scope in this field, which is URL-encoded.
    pub scope: Option<&'static str>,
    /// Any client gets a token, and unknown repositories get the same response as private ones, as on Docker Hub.
    pub hides_names: bool,
    /// HEAD requests are not supported.
    pub no_head: bool,
    /// The registry is unaware of its TLS-terminating proxy and advertises `http://` URLs, as many Harbor setups do.
    pub forgets_tls: bool,
    /// The token server has moved, and redirects.
    pub token_moved: bool,
    /// The `Retry-After` value of all error responses, in seconds.
    pub retry_after: Option<u64>,
}

impl Quirks {
    /// The URL that the registry advertises for itself.
    pub fn address(&self, base: &str) -> String {
        if self.forgets_tls { base.replace("https://", "http://") } else { base.to_owned() }
    }

    /// The Bearer challenge of a registry with token authentication.
    pub fn challenge(&self, base: &str) -> String {
        let scope = if self.scope.is_some() { "repository:user/image:pull" } else { "repository:x:pull" };
        let path = if self.token_moved { "old-token" } else { "token" };
        format!("Bearer realm=\"{}/{path}\",service=\"test\",scope=\"{scope}\"", self.address(base))
    }

    /// Whether the token server issues a valid token for this query.
    pub fn grants(&self, query: &str) -> bool {
        self.scope.is_none_or(|scope| query.split('&').any(|pair| pair == format!("scope={scope}")))
    }
}
